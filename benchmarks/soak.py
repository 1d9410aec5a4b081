"""Runs a mixed load for half an hour, and fails if the cluster degrades.

Runs three local nodes and one client process, and samples the nodes once a minute. A figure is flat
if its median over the last third of the samples exceeds that over the second third by no more than
its entry in LIMITS. The run fails if memory, files, disk use or latency are not flat, if a call
fails or is never sent, or if the throughput falls by over a fifth from one third to any later one.

The first third lets logs, tables and caches reach their steady size. The nodes therefore have the
smallest memory budget: a larger block cache would still be filling at the end, and look like a
leak. All other settings have their defaults.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from statistics import median
from typing import Final

from benchmarks.support.clients import kvstore_clients, measure
from benchmarks.support.local import pids, plan, put_keys
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import disk_usage, open_files, resident_bytes
from benchmarks.support.report import markdown_table, write_report
from kvstore import LocalCluster
from kvstore.parsing.values import parse_size
from kvstore.proof.bench.load import LoadPlan
from kvstore.proof.bench.workloads import BenchOperation, BenchWorkload, KeyDistribution

SAMPLES_MIN: Final = 6
LIMITS: Final[Mapping[str, float]] = {
    "memory_mib": 0.05,
    "open_files": 0.10,
    "files": 0.10,
    "disk_mib": 0.15,
    "p50_ms": 0.25,
    "p99_ms": 0.50,
}
"""The allowed growth of each figure from the second third to the last, as a fraction."""
# These counts are small, so a few more files are not a trend.
_SLACK: Final[Mapping[str, float]] = {"open_files": 3.0, "files": 3.0}
_THROUGHPUT_SHARE_MIN: Final = 0.8

MIX: Final = BenchWorkload(
    "soak",
    {
        BenchOperation.READ: 0.5,
        BenchOperation.UPDATE: 0.4,
        BenchOperation.READ_MODIFY_WRITE: 0.09,
        BenchOperation.SCAN: 0.01,
    },
    KeyDistribution.ZIPFIAN,
)


@dataclass(frozen=True, slots=True)
class Trend:
    """How one figure changed from the second third of the samples to the last."""

    field: str
    second_third: float
    last_third: float
    limit: float
    is_flat: bool


def trends(
    samples: Sequence[Mapping[str, float]], limits: Mapping[str, float] = LIMITS
) -> list[Trend]:
    """Returns the trend of each figure in `limits`. Raises ValueError for too few samples."""
    if len(samples) < SAMPLES_MIN:
        raise ValueError(f"there are {len(samples)} samples; a trend needs {SAMPLES_MIN}")
    third = len(samples) // 3
    found = []
    for field, limit in limits.items():
        then = median(sample[field] for sample in samples[-2 * third : -third])
        last = median(sample[field] for sample in samples[-third:])
        is_flat = last <= then * (1.0 + limit) + _SLACK.get(field, 0.0)
        found.append(Trend(field, then, last, limit, is_flat))
    return found


def problems(samples: Sequence[Mapping[str, float]]) -> list[str]:
    """Returns the reasons why a run with these `samples` fails."""
    found = [f"{trend.field} keeps growing" for trend in trends(samples) if not trend.is_flat]
    for field, fate in (("failures", "failed"), ("unsent", "were never sent")):
        if calls := sum(sample[field] for sample in samples):
            found.append(f"{calls:,.0f} calls {fate}")
    rates, third = [sample["operations_per_second"] for sample in samples], len(samples) // 3
    thirds = map(median, (rates[: -2 * third], rates[-2 * third : -third], rates[-third:]))
    falls = [
        (then, later)
        for then, later in combinations(thirds, 2)
        if later < _THROUGHPUT_SHARE_MIN * then
    ]
    if falls:
        found.append(f"throughput fell from {falls[0][0]:,.0f} to {falls[0][1]:,.0f} operations/s")
    if not all(rates):
        found.append("no call succeeded during a sample")
    return found


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark, and exits with code 1 if the run fails."""
    parser = parser_for("soak", __doc__)
    parser.add_argument("--seconds", type=float, default=1800.0, help="total duration (1800)")
    parser.add_argument("--sample-seconds", type=float, default=60.0, help="sample interval (60)")
    parser.add_argument("--callers", type=int, default=64)
    parser.add_argument("--keys", type=int, default=10_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument(
        "--memory-bytes", type=parse_size, default="256MiB", help="budget of each node (256MiB)"
    )
    args = parser.parse_args(arguments)
    if args.sample_seconds <= 0:
        parser.error("--sample-seconds must be positive")
    count = int(args.seconds / args.sample_seconds)
    if count < SAMPLES_MIN:
        raise SystemExit(
            f"{args.seconds:g} s are {count} samples; a trend needs {SAMPLES_MIN}:"
            " give more --seconds or fewer --sample-seconds"
        )
    with LocalCluster(nodes=3, settings={"memory_bytes": args.memory_bytes}) as cluster:
        about = machine_info(cluster.data_dir) | vars(args)
        put_keys(cluster.endpoints, args.keys, args.value_bytes)
        samples: list[Mapping[str, float]] = []
        for number in range(count):
            load = plan(
                MIX,
                args.callers,
                args.sample_seconds,
                keys=args.keys,
                value_bytes=args.value_bytes,
                seed=number,
            )
            samples.append(sample(cluster, load))
            print(*(f"{name}={value:g}" for name, value in samples[-1].items()), flush=True)
    found = trends(samples)
    rows = [
        (t.field, f"{t.second_third:g}", f"{t.last_third:g}", f"+{t.limit:.0%}", _word(t))
        for t in found
    ]
    table = markdown_table(("", "second third", "last third", "may be", ""), rows)
    columns = list(samples[0])
    each = [(n + 1, *(f"{s[c]:g}" for c in columns)) for n, s in enumerate(samples)]
    table += "\n" + markdown_table(("sample", *columns), each)
    reasons = problems(samples)
    verdict = f"FAILED: {'; '.join(reasons)}." if reasons else "Passed."
    write_report(args.name, "Soak", about, f"{verdict}\n\n{table}")
    if reasons:
        raise SystemExit(1)


def sample(cluster: LocalCluster, load: LoadPlan) -> dict[str, float]:
    """Runs `load`, and returns its figures and the resource use of all nodes afterwards."""
    outcome = measure(kvstore_clients(cluster.endpoints, load), 0.0, load.seconds).outcome
    files, taken = disk_usage(cluster.data_dir)
    nodes = pids(cluster)
    latencies = outcome.latencies()
    return {
        "memory_mib": round(sum(map(resident_bytes, nodes)) / 2**20, 1),
        "open_files": sum(map(open_files, nodes)),
        "files": files,
        "disk_mib": round(taken / 2**20, 1),
        "operations_per_second": round(outcome.operations_per_s),
        "p50_ms": latencies.quantile_ns(0.5) / 1e6,
        "p99_ms": latencies.quantile_ns(0.99) / 1e6,
        "failures": outcome.failures.total(),
        "unsent": outcome.overdue,
    }


def _word(trend: Trend) -> str:
    return "flat" if trend.is_flat else "NOT FLAT"
