"""Measures the lag of a mirror from 16 partitions into 64, under a steady rate of puts.

Both clusters have three nodes. Beside the load, a probe puts a key into the source and waits until
the target has it. The table also has the lag that the mirror reports, which is an upper bound. The
exit code is 1 if a probe took a second or more, the rate was missed, or the clusters differ.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from collections.abc import Sequence
from itertools import count
from typing import IO, cast

from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import Client, LocalCluster

_KVSTORE = (sys.executable, "-m", "kvstore")
_PROBE_EVERY_S = 0.1
_LAG_S_MAX = 1.0


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("mirror", __doc__)
    parser.add_argument("--rate", type=int, default=2000, help="puts per second (2000)")
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of the load (30)")
    args = parser.parse_args(arguments)
    with LocalCluster(3, partitions=16) as source, LocalCluster(3, partitions=64) as target:
        about = machine_info(source.data_dir) | vars(args)
        command = (*_KVSTORE, "mirror", "--endpoints", source.endpoints, "--to", target.endpoints)
        reporting = (*command, "--output", "json", "--interval", "0.5")
        with subprocess.Popen(reporting, stdout=subprocess.PIPE, text=True) as mirror:
            try:
                lags = (json.loads(line)["lag_s"] for line in cast("IO[str]", mirror.stdout))
                next(lag_s for lag_s in lags if lag_s is not None)
                rate, probes = _load(source, target, args.rate, args.seconds)
                is_equal = subprocess.run((*command, "--verify"), check=False).returncode == 0
            finally:
                mirror.terminate()
            reported = list(lags)
    rows = [
        (name, f"{median_or_zero(seconds):.3f}", f"{max(seconds):.3f}")
        for name, seconds in (("probe", probes), ("reported", reported))
    ]
    table = markdown_table(("lag", "median (s)", "maximum (s)"), rows)
    verdict = f"\n{rate:,.0f} puts per second. Equal afterwards: {'yes' if is_equal else 'no'}.\n"
    write_report(args.name, "The lag of a mirror", about, table + verdict)
    return int(not is_equal or max(probes) >= _LAG_S_MAX or rate < 0.98 * args.rate)


def _load(
    source: LocalCluster, target: LocalCluster, rate: int, seconds: float
) -> tuple[float, list[float]]:
    """Puts at `rate`. Returns the rate that was reached, and how long each probe took."""
    options = f"--endpoints {source.endpoints} --rate {rate} --seconds {seconds} --output json"
    probes: list[float] = []
    with (
        Client(source.endpoints) as original,
        Client(target.endpoints, timeout_s=60) as copy,
        subprocess.Popen(
            (*_KVSTORE, "bench", "put", *options.split()), stdout=subprocess.PIPE
        ) as load,
    ):
        for number in count():
            original.put(f"probe/{number}", "")
            acknowledged_s = time.monotonic()
            copy.wait_for(f"probe/{number}")
            probes.append(time.monotonic() - acknowledged_s)
            if load.poll() is not None:
                break
            time.sleep(_PROBE_EVERY_S)
        return json.loads(load.communicate()[0])["operations_per_second"], probes
