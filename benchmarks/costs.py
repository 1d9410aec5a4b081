"""Measures the rounds, messages, syncs and CPU time per put, for several numbers of callers.

Runs three local nodes with default settings, first with leaders spread over all nodes and then with
all leaders on one. The nodes count rounds, messages and syncs, and the operating system measures
CPU time. Figures are per put, for all three nodes together, and include the cluster's idle work.
Each figure is the median of several runs.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from benchmarks.support.clients import kvstore_clients, measure
from benchmarks.support.local import gather_leaders, pids, plan
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, median_or_zero, write_report
from kvstore import Client, ClusterStatus, LocalCluster
from kvstore.proof.bench.workloads import PUT

FIELDS: Final = ("puts_per_s", "rounds", "messages", "syncs", "node_cpu_us", "client_cpu_us")
_COLUMNS: Final = (
    *("leaders", "callers", "puts/s", "rounds", "messages", "syncs"),
    *("CPU of the nodes (µs)", "of the client (µs)"),
)


@dataclass(frozen=True, slots=True)
class Counts:
    """Counters summed over all nodes, since they started."""

    rounds: int
    messages: int
    syncs: int

    @classmethod
    def of(cls, status: ClusterStatus) -> Counts:
        """Sums the counters in `status`. Raises SystemExit if a node did not respond."""
        if not all(node.is_reachable for node in status.nodes):
            raise SystemExit("a node is unreachable")
        return cls(
            sum(node.rounds or 0 for node in status.nodes),
            sum(node.messages_sent or 0 for node in status.nodes),
            sum(node.log_syncs or 0 for node in status.nodes),
        )


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("costs", __doc__)
    parser.add_argument("--callers", default="1,64,256,1024", help="caller counts (1,64,256,1024)")
    parser.add_argument("--runs", type=int, default=3, help="runs per case (3)")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of a run (5)")
    args = parser.parse_args(arguments)
    callers = [int(each) for each in args.callers.split(",")]
    found: dict[str, dict[str, dict[str, float]]] = {}
    with LocalCluster(nodes=3) as cluster, Client(cluster.endpoints, timeout_s=60) as client:
        about = machine_info(cluster.data_dir) | {"runs": args.runs, "seconds": args.seconds}
        for leaders in ("spread", "gathered"):
            if leaders == "gathered":
                gather_leaders(cluster, cluster.node_ids[0])
            runs: dict[int, list[dict[str, float]]] = {each: [] for each in callers}
            for _ in range(args.runs):
                for each in callers:
                    runs[each].append(run(cluster, client, each, args.seconds))
            found[leaders] = {
                str(each): {name: median_or_zero([one[name] for one in of]) for name in FIELDS}
                for each, of in runs.items()
            }
    rows = [
        (leaders, f"{int(each):,}", *(_cell(figures[name]) for name in FIELDS))
        for leaders, of in found.items()
        for each, figures in of.items()
    ]
    table = markdown_table(_COLUMNS, rows)
    write_report(args.name, "What a put costs", about, table)


def run(cluster: LocalCluster, client: Client, callers: int, seconds: float) -> dict[str, float]:
    """Runs one load of puts, and returns the costs per put."""
    load = plan(PUT, callers, seconds, warm_up_s=0.0)
    before = Counts.of(client.status())
    measured = measure(kvstore_clients(cluster.endpoints, load), 0.0, seconds, pids(cluster))
    after = Counts.of(client.status())
    puts = measured.outcome.operations
    if not puts:
        raise SystemExit(f"no put succeeded with {callers} callers")
    return {
        "puts_per_s": round(puts / measured.outcome.elapsed_s),
        "rounds": (after.rounds - before.rounds) / puts,
        "messages": (after.messages - before.messages) / puts,
        "syncs": (after.syncs - before.syncs) / puts,
        "node_cpu_us": measured.server_cpu_s / puts * 1e6,
        "client_cpu_us": measured.client_cpu_s / puts * 1e6,
    }


def _cell(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.3f}"
