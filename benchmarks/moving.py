"""Measures client throughput and latency while partitions move to and from a new node.

Three local nodes hold the keys. The same load runs repeatedly: on three nodes, while a fourth
joins, on four nodes without moves, and while the fourth is drained. All nodes share the CPUs with
the load, so runs with moves are compared with the runs on four nodes without moves.
"""

from collections.abc import Iterator, Sequence
from itertools import count
from operator import attrgetter
from typing import Final, NamedTuple

from benchmarks.support.clients import kvstore_clients, measure
from benchmarks.support.local import pids, plan, put_keys, wait_until_idle
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import Client, LocalCluster
from kvstore.proof.bench.workloads import BenchOperation, BenchWorkload, KeyDistribution

MIX: Final = BenchWorkload(
    "half", {BenchOperation.READ: 0.5, BenchOperation.UPDATE: 0.5}, KeyDistribution.UNIFORM
)
THREE, JOINS, FOUR, DRAINED = "three nodes", "a fourth joins", "four nodes", "it is drained"
_COLUMNS: Final = ("", "operations/s", "p50 (ms)", "p99 (ms)", "failures")
_AT_REST: Final = 3
_RUNS_MAX: Final = 100


class Row(NamedTuple):
    """One run of the load."""

    state: str
    operations_per_s: int
    p50_ms: float
    p99_ms: float
    failures: int


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("moving", __doc__)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--value-bytes", type=int, default=256)
    parser.add_argument("--callers", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=8.0, help="duration of a run (8)")
    parser.add_argument("--setting", action="append", default=[], help="node setting: NAME=VALUE")
    args = parser.parse_args(arguments)
    settings = dict(each.split("=", maxsplit=1) for each in args.setting)
    with LocalCluster(nodes=3, settings=settings) as cluster:
        about = (
            machine_info(cluster.data_dir) | settings | {"keys": args.keys, "callers": args.callers}
        )
        put_keys(cluster.endpoints, args.keys, args.value_bytes)
        wait_until_idle(pids(cluster))
        rows = []
        for row in run(cluster, args.callers, args.seconds, args.keys, args.value_bytes):
            rows.append(row)
            print(*row, flush=True)
    summary = "".join(f"{compared(rows, state)}\n" for state in (JOINS, DRAINED))
    table = markdown_table(_COLUMNS, rows)
    write_report(args.name, "A node joins and leaves under load", about, f"{table}\n{summary}")


def compared(rows: Sequence[Row], state: str) -> str:
    """Compares the runs in `state` with the runs on four nodes without moves."""
    there, at_rest = ([row for row in rows if row.state == each] for each in (state, FOUR))
    rate, p99 = (
        median_or_zero([column(row) for row in there])
        / median_or_zero([column(row) for row in at_rest])
        for column in (attrgetter("operations_per_s"), attrgetter("p99_ms"))
    )
    return f"{state}: {rate:.0%} of the throughput of four nodes at rest, {p99:.1f} times the p99."


def run(
    cluster: LocalCluster, callers: int, seconds: float, keys: int, value_bytes: int
) -> Iterator[Row]:
    """Repeats the same load in each phase of the cluster, and yields a row per run."""
    number = count()

    def load(state: str) -> Row:
        load_plan = plan(
            MIX, callers, seconds, keys=keys, value_bytes=value_bytes, seed=next(number)
        )
        outcome = measure(kvstore_clients(cluster.endpoints, load_plan), 0.0, seconds).outcome
        latencies = outcome.latencies()
        p50, p99 = (latencies.quantile_ns(part) / 1e6 for part in (0.5, 0.99))
        return Row(state, round(outcome.operations_per_s), p50, p99, outcome.failures.total())

    with Client(cluster.endpoints, timeout_s=60) as client:

        def load_until_settled(state: str) -> Iterator[Row]:
            for _ in range(_RUNS_MAX):
                yield load(state)
                shape = client.status().shape
                if shape is not None and shape.is_settled:
                    return
            raise SystemExit("partitions are still moving")

        yield from (load(THREE) for _ in range(_AT_REST))
        newcomer = cluster.add()
        yield from load_until_settled(JOINS)
        wait_until_idle(pids(cluster))
        yield from (load(FOUR) for _ in range(_AT_REST))
        client.reshape("drain", newcomer)
        yield from load_until_settled(DRAINED)
