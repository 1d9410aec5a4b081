"""Measures the cost of encryption, and the additional cost of permission checks.

Three clusters of three local nodes run at the same time: `plain`, `tls` (all connections are
encrypted), and `permissions` (TLS and --auth on). They take the same load in turn, in a different
order each round. Ratios are relative to the first-named cluster in the same round. Figures are
medians.

`--only plain,leases --workloads get --name leases` measures lease reads instead.
"""

from collections.abc import Sequence
from contextlib import ExitStack
from typing import Final

from benchmarks.support.clients import kvstore_clients, measure
from benchmarks.support.local import pids, plan
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import LocalCluster
from kvstore.proof.bench.workloads import GET, PUT

_WARM_UP_S: Final = 1.0
_WORKLOADS: Final = {"put": PUT, "get": GET}
_KINDS: Final[dict[str, dict[str, object]]] = {
    "plain": {},
    "tls": {"secure": True, "settings": {"auth": "off"}},
    "permissions": {"secure": True},
    "leases": {"settings": {"lease_reads": 1000}},
}
_USUAL: Final = "plain,tls,permissions"
_COLUMNS: Final = ("", "cluster", "per second", "ratio", "CPU of nodes and client (µs)", "ratio")


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("security", __doc__)
    parser.add_argument("--rounds", type=int, default=7, help="runs per case (7)")
    parser.add_argument("--seconds", type=float, default=4.0, help="duration of a run (4)")
    parser.add_argument("--callers", type=int, default=256, help="concurrent callers (256)")
    parser.add_argument("--only", default=_USUAL, help=f"clusters to compare ({_USUAL})")
    parser.add_argument("--workloads", default="put,get", help="workloads to run (put,get)")
    args = parser.parse_args(arguments)
    kinds, workloads = args.only.split(","), args.workloads.split(",")
    runs: dict[str, list[tuple[float, float]]] = {}
    with ExitStack() as stack:
        clusters = {
            kind: stack.enter_context(LocalCluster(3, **_KINDS[kind]))  # type: ignore[arg-type]
            for kind in kinds
        }
        about = machine_info(clusters[kinds[0]].data_dir) | vars(args)
        for number in range(args.rounds):
            for workload in workloads:
                for kind in (*kinds[number % len(kinds) :], *kinds[: number % len(kinds)]):
                    found = run(clusters[kind], workload, args.callers, args.seconds)
                    runs.setdefault(f"{workload} {kind}", []).append(found)
                    print(f"{workload} {kind}: {found[0]:,.0f}/s, {found[1]:.1f} µs", flush=True)
    rows = []
    for name, of in runs.items():
        workload, kind = name.split()
        first = runs[f"{workload} {kinds[0]}"]
        cells = []
        for figure in (0, 1):
            ratios = [one[figure] / base[figure] for one, base in zip(of, first, strict=True)]
            cells += [
                f"{median_or_zero([one[figure] for one in of]):,.0f}",
                f"{median_or_zero(ratios):.2f}",
            ]
        rows.append((workload, kind, *cells))
    table = markdown_table(_COLUMNS, rows)
    title = "Lease reads" if "leases" in kinds else "What security costs"
    write_report(args.name, title, about, table)


def run(cluster: LocalCluster, workload: str, callers: int, seconds: float) -> tuple[float, float]:
    """Returns the operations per second, and the CPU time per operation in microseconds."""
    load = plan(_WORKLOADS[workload], callers, seconds, warm_up_s=_WARM_UP_S)
    clients = kvstore_clients(cluster.endpoints, load, 60.0, cluster.tls)
    measured = measure(clients, _WARM_UP_S, seconds, pids(cluster))
    outcome = measured.outcome
    spent_s = measured.server_cpu_s + measured.client_cpu_s
    return outcome.operations_per_s, spent_s / max(1, outcome.operations) * 1e6
