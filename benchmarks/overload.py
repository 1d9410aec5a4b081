"""Offers a cluster ten times its peak load, and measures how it copes and recovers.

Runs three local nodes with default settings. The peak is the best throughput of several client
processes in a closed loop, tried with few and with many callers. The same number of processes then
offer `--times` the peak in an open loop, with far more callers, so that operations time out. The
peak is measured again at the end, because a machine's speed varies from minute to minute.

Reports the delivered throughput relative to the mean of both peaks, the failures by kind, the
elections (new terms in all groups), the nodes' memory, and the recovery time. Recovery lasts from
the end of the overload to the first of 20 consecutive puts that each take at most twice the earlier
99th percentile.
"""

from __future__ import annotations

import argparse
import threading
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

from benchmarks.support.clients import Measurement, kvstore_clients, measure
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.local import elections, pids, plan
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import resident_bytes
from benchmarks.support.report import markdown_table, write_report
from kvstore import Client, KVStoreError, LocalCluster
from kvstore.proof.bench.outcome import LatencyHistogram
from kvstore.proof.bench.workloads import PUT, key_of

IN_A_ROW: Final = 20
PROBES: Final = 200
RECOVERY_S_MAX: Final = 120.0
_SAMPLE_INTERVAL_S: Final = 0.2
_PEAK_SHARES: Final = (64, 16, 4)
"""The peak is measured with the overload's number of callers divided by each of these."""


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("overload", __doc__)
    parser.add_argument("--seconds", type=float, default=30.0, help="duration of overload (30)")
    parser.add_argument("--times", type=float, default=10.0, help="multiple of the peak load (10)")
    parser.add_argument("--processes", type=int, default=4, help="client processes (4)")
    parser.add_argument("--callers", type=int, default=16_384, help="callers per process (16384)")
    parser.add_argument("--peak-seconds", type=float, default=10.0, help="per peak run (10)")
    args = parser.parse_args(arguments)
    with LocalCluster(nodes=3) as cluster, Client(cluster.endpoints, timeout_s=60) as client:
        about = machine_info(cluster.data_dir) | {
            "processes": args.processes,
            "callers_per_process": args.callers,
            "times": args.times,
            "seconds": args.seconds,
        }
        found = run(cluster, client, args)
    table = markdown_table(("", ""), [(name, _cell(value)) for name, value in found.items()])
    write_report(args.name, "Overload", about, table)


def run(cluster: LocalCluster, client: Client, args: argparse.Namespace) -> dict[str, object]:
    """Measures the peak, the overload and the recovery, and returns the figures by name."""
    nodes = pids(cluster)
    some = [max(1, args.callers // share) for share in _PEAK_SHARES]
    peak_per_s, callers = max((peak_of(cluster, args, each), each) for each in some)
    normal_p99_ns = probe(client).quantile_ns(0.99)
    before = client.status()
    memory_before = [resident_bytes(pid) for pid in nodes]
    with PeakSampler(lambda: max(map(resident_bytes, nodes))) as watch:
        measured = offer(cluster, args, args.times * peak_per_s, args.callers)
    over = measured.outcome
    # The last calls finish after the load has ended.
    since_s = measured.ended_s - max(0.0, over.elapsed_s - args.seconds)
    waited_s = time.monotonic() - since_s
    recovery_s = recover(client, 2 * normal_p99_ns)
    after = client.status()
    memory_after = max(map(resident_bytes, nodes))
    peak_after_per_s = peak_of(cluster, args, callers)
    mean_peak_per_s = (peak_per_s + peak_after_per_s) / 2
    latencies = over.latencies()
    delivered_per_s = delivered(over.timeline(), args.seconds)
    return {
        "peak_per_s": round(peak_per_s),
        "peak_after_per_s": round(peak_after_per_s),
        "offered_per_s": round(args.times * peak_per_s),
        "delivered_per_s": round(delivered_per_s),
        "delivered_of_peak": round(delivered_per_s / max(1.0, mean_peak_per_s), 3),
        "failures": dict(over.failures),
        "never_sent": over.overdue,
        "p50_ms_since_due": round(latencies.quantile_ns(0.5) / 1e6, 1),
        "p99_ms_since_due": round(latencies.quantile_ns(0.99) / 1e6, 1),
        "elections": elections(before, after),
        "memory_mib_before": round(max(memory_before) / 2**20),
        "memory_mib_max": round(watch.peak / 2**20),
        "memory_mib_after": round(memory_after / 2**20),
        "normal_p99_ms": round(normal_p99_ns / 1e6, 1),
        "seconds_until_normal": None if recovery_s is None else round(waited_s + recovery_s, 2),
        "healthy_after": after.is_healthy,
    }


def offer(
    cluster: LocalCluster, args: argparse.Namespace, rate_per_s: float | None, callers: int
) -> Measurement:
    """Runs puts in all client processes: at `rate_per_s`, or in a closed loop if that is None."""
    load = plan(
        PUT,
        callers,
        args.peak_seconds if rate_per_s is None else args.seconds,
        warm_up_s=1.0,
        rate_per_s=rate_per_s,
        processes=args.processes,
    )
    return measure(kvstore_clients(cluster.endpoints, load), load.warm_up_s, load.seconds)


def peak_of(cluster: LocalCluster, args: argparse.Namespace, callers: int) -> float:
    """Returns the puts per second of a closed loop with `callers` in each process."""
    return offer(cluster, args, None, callers).outcome.operations_per_s


def delivered(timeline: Sequence[int], seconds: float) -> float:
    """Returns the operations per second during the load, ignoring those that finished later."""
    whole = max(1, int(seconds))
    return sum(timeline[:whole]) / whole


def put_one(client: Client, number: int) -> int | None:
    """Returns the latency of one put in nanoseconds, or None if it failed."""
    began_ns = time.perf_counter_ns()
    try:
        client.put(key_of(number), b"probe", timeout_s=5)
    except KVStoreError:
        CONDITIONS.failed += 1
        return None
    return time.perf_counter_ns() - began_ns


def probe(client: Client) -> LatencyHistogram:
    """Returns the latencies of PROBES sequential puts."""
    histogram = LatencyHistogram()
    for number in range(PROBES):
        latency_ns = put_one(client, number)
        if latency_ns is None:
            raise SystemExit("a put failed before there was any overload")
        histogram.record(latency_ns)
    return histogram


def recover(
    client: Client,
    normal_ns: int,
    put: Callable[[Client, int], int | None] = put_one,
    clock_s: Callable[[], float] = time.monotonic,
) -> float | None:
    """Returns the seconds until the first of IN_A_ROW consecutive puts that each take at most
    `normal_ns`, or None if that does not happen within RECOVERY_S_MAX."""
    began_s = since_s = clock_s()
    in_a_row = 0
    for number in range(1_000_000):
        begun_s = clock_s()
        if begun_s - began_s > RECOVERY_S_MAX:
            return None
        latency_ns = put(client, number % PROBES)
        if latency_ns is None or latency_ns > normal_ns:
            in_a_row = 0
            continue
        if in_a_row == 0:
            since_s = begun_s
        in_a_row += 1
        if in_a_row == IN_A_ROW:
            return since_s - began_s
    return None


class PeakSampler:
    """Samples a value in a background thread, and keeps the maximum."""

    def __init__(self, sample: Callable[[], int]) -> None:
        self._sample = sample
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self.peak = 0

    def __enter__(self) -> PeakSampler:
        self._thread.start()
        return self

    def __exit__(self, *_: Any) -> None:
        self._ended.set()
        self._thread.join()

    def _run(self) -> None:
        while True:
            self.peak = max(self.peak, self._sample())
            if self._ended.wait(_SAMPLE_INTERVAL_S):
                return


def _cell(value: object) -> str:
    if isinstance(value, dict):
        return ", ".join(f"{name} {count}" for name, count in value.items()) or "none"
    return str(value)
