"""Compares two clusters that differ in their partition count, key count or value size.

Each cluster has three local nodes. They take the load in turn, in pairs of runs whose order
alternates. The benchmark waits for the compactions from loading the keys before the first run;
compactions caused by the runs count toward them. The ratio is that of the second cluster to the
first, as the median over all pairs.
"""

import argparse
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from benchmarks.support.clients import kvstore_clients, measure
from benchmarks.support.local import pids, plan, put_keys, wait_until_idle
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import Pairs, markdown_table, write_report
from kvstore import LocalCluster
from kvstore.proof.bench.load import LoadPlan
from kvstore.proof.bench.workloads import GET, PUT, BenchWorkload

CALLERS: Final = 256
PEAK_CALLERS: Final = 4096
"""Enough callers to saturate the cluster."""
FIELDS: Final = (
    *("operations_per_second", "bytes_per_second", "p50_ms", "p99_ms"),
    "server_cpu_s_per_1000",
)


@dataclass(frozen=True, slots=True)
class Side:
    """The parameters of one of the two clusters."""

    name: str
    partitions: int = 16
    keys: int = 10_000
    value_bytes: int = 256


@dataclass(frozen=True, slots=True)
class Comparison:
    """Two clusters that differ in one parameter."""

    name: str
    first: Side
    second: Side
    callers: int = CALLERS
    workloads: tuple[BenchWorkload, ...] = (PUT, GET)


def comparisons(many_keys: int) -> dict[str, Comparison]:
    """Returns all comparisons by name."""
    few, many = Side("4 partitions", partitions=4), Side("64 partitions", partitions=64)
    made = (
        Comparison("partitions", few, many),
        Comparison("partitions-peak", few, many, PEAK_CALLERS),
        Comparison("keys", Side("10,000 keys"), Side(f"{many_keys:,} keys", keys=many_keys)),
        Comparison("values", Side("256 B"), Side("16 KiB", value_bytes=16 << 10)),
    )
    return {each.name: each for each in made}


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("scaling", __doc__)
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of a run (10)")
    parser.add_argument("--warm-up", type=float, default=2.0, help="seconds before each run (2)")
    parser.add_argument("--only", default="", help="partitions, partitions-peak, keys, values")
    parser.add_argument("--many-keys", type=int, default=1_000_000)
    args = parser.parse_args(arguments)
    known = comparisons(args.many_keys)
    names = [name for name in args.only.split(",") if name] or list(known)
    for name in names:
        if name not in known:
            raise SystemExit(f"there is no comparison {name}; there are {', '.join(known)}")
    about: dict[str, object] = {}
    found: dict[str, Any] = {}
    for name in names:
        found |= compare(known[name], args, about)
    rows = [
        (
            each["what"],
            field,
            f"{summary['first']:g}",
            f"{summary['second']:g}",
            f"{summary['ratio']:.2f}",
            f"{summary['ratio_min']:.2f} to {summary['ratio_max']:.2f}",
        )
        for each in found.values()
        for field, summary in each["summary"].items()
    ]
    table = markdown_table(("", "", "first", "second", "second to first", "range"), rows)
    write_report(args.name, "Scaling", about, table)


def compare(
    comparison: Comparison, args: argparse.Namespace, about: dict[str, object]
) -> dict[str, object]:
    """Starts both clusters, runs each workload on them, and returns the summaries."""
    sides = (comparison.first, comparison.second)
    with (
        LocalCluster(nodes=3, partitions=sides[0].partitions) as one,
        LocalCluster(nodes=3, partitions=sides[1].partitions) as other,
    ):
        clusters = (one, other)
        about |= machine_info(one.data_dir) | {"pairs": args.pairs, "seconds": args.seconds}
        for side, cluster in zip(sides, clusters, strict=True):
            put_keys(cluster.endpoints, side.keys, side.value_bytes)
            if not wait_until_idle(pids(cluster)):
                print(f"{side.name}: the nodes are still compacting the loaded keys", flush=True)
        found: dict[str, object] = {}
        for workload in comparison.workloads:
            runs: tuple[list[Mapping[str, Any]], list[Mapping[str, Any]]] = ([], [])
            for pair in range(args.pairs):
                for which in (0, 1) if pair % 2 == 0 else (1, 0):
                    load = plan(
                        workload,
                        comparison.callers,
                        args.seconds,
                        keys=sides[which].keys,
                        value_bytes=sides[which].value_bytes,
                        warm_up_s=args.warm_up,
                        seed=pair,
                    )
                    run = run_one(load, clusters[which])
                    runs[which].append(run)
                    print(
                        f"{comparison.name} {workload.name} {pair + 1} {sides[which].name}:"
                        f" {run['operations_per_second']} operations/s, p99 {run['p99_ms']} ms",
                        flush=True,
                    )
            # Ratios are of the second cluster to the first.
            summary = Pairs(runs[1], runs[0]).summary(FIELDS)
            for each in summary.values():
                each["first"], each["second"] = each["second"], each["first"]
            callers = f"{comparison.callers:,} callers"
            what = f"{workload.name}, {callers}: {sides[0].name}, {sides[1].name}"
            found[f"{comparison.name} {workload.name}"] = {"what": what, "summary": summary}
    return found


def run_one(load: LoadPlan, cluster: LocalCluster) -> dict[str, Any]:
    """Runs `load` once, and returns its figures."""
    clients = kvstore_clients(cluster.endpoints, load)
    found = measure(clients, load.warm_up_s, load.seconds, pids(cluster)).summary()
    rate = found["operations_per_second"]
    assert isinstance(rate, int)
    return found | {"bytes_per_second": rate * load.value_bytes}
