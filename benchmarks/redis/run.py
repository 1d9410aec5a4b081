"""Compares the Redis gateway with a Valkey whose writes are equally durable.

kvstore has three nodes and a gateway. Valkey has a primary and two replicas, syncs every write, and
each write waits for one replica's sync (WAITAOF); its reads are not linearizable. Everything runs
on this machine, with values of 256 bytes and 10,000 keys. The two take turns, and the table has the
medians. It needs `go` and `valkey-server` on the PATH.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.redis.servers import gateways, valkey
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import Pairs, markdown_table, write_report
from kvstore import LocalCluster


class Case(NamedTuple):
    """One row of the result."""

    title: str
    workload: str
    connections: int
    gateways: int = 1


CASES: Final = (
    Case("SET", "set", 256),
    Case("GET", "get", 256),
    Case("HSET", "hset", 50),
    Case("LPUSH and LPOP on one list", "list", 50),
    Case("the same through three gateways", "list", 50, gateways=3),
)
_COLUMNS: Final = (
    *("", "connections", "kvstore (1/s)", "Valkey (1/s)", "ratio"),
    *("kvstore p99 (ms)", "Valkey p99 (ms)", "kvstore errors"),
)


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("redis", __doc__)
    parser.add_argument("--pairs", type=int, default=5, help="pairs of runs per case (5)")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of a run (5)")
    args = parser.parse_args(arguments)
    if missing := [name for name in ("go", "valkey-server") if not shutil.which(name)]:
        sys.exit(f"install {' and '.join(missing)} first")
    with (
        tempfile.TemporaryDirectory() as folder,
        LocalCluster(nodes=3) as cluster,
        gateways(cluster.endpoints, 3) as ours,
        valkey(Path(folder)) as (theirs, _),
    ):
        program, source = Path(folder, "load"), Path(__file__).with_name("load.go")
        subprocess.run(["go", "build", "-o", program, source], check=True)
        load = [str(program), f"-seconds={args.seconds}"]
        rows = [_row(load, case, args.pairs, ours, theirs) for case in CASES]
        version = subprocess.check_output(["valkey-server", "--version"], text=True)
        about = machine_info(cluster.data_dir) | {
            "Valkey": version.partition("v=")[2].split()[0],
            "pairs": args.pairs,
            "seconds": args.seconds,
        }
    write_report(args.name, "The Redis gateway and Valkey", about, markdown_table(_COLUMNS, rows))


def _row(load: list[str], case: Case, pairs: int, ours: list[str], theirs: str) -> list[object]:
    load = [*load, f"-workload={case.workload}", f"-connections={case.connections}"]
    sides = (
        [f"-addresses={','.join(ours[: case.gateways])}"],
        [f"-addresses={theirs}", "-durable"],
    )
    runs = [json.loads(subprocess.check_output(load + side)) for side in sides * pairs]
    summary = Pairs(runs[::2], runs[1::2]).summary(("per_s", "p99_ms"))
    rate, p99 = summary["per_s"], summary["p99_ms"]
    return [
        case.title,
        case.connections,
        *(f"{rate[side]:,.0f}" for side in ("first", "second")),
        f"{rate['ratio']:.2f}",
        *(f"{p99[side]:.1f}" for side in ("first", "second")),
        sum(run["errors"] for run in runs[::2]),
    ]
