"""Measures what an idle node costs as the cluster grows, in simulation.

All nodes have default timers and the same number of replicas. The benchmark counts the peers that
each node sends to, its messages, and the lines of Python that it runs. The counts do not depend on
the machine. Run it interpreted: lines of compiled modules are not counted.

The busiest nodes are the five voters of the meta group, which monitor all nodes.
"""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median_low
from typing import Final

from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from benchmarks.support.simulated import idle_cluster

REPLICAS: Final = 3
_COLUMNS: Final = ("nodes", "node", "peers", "messages sent/s", "lines run/s")


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("idle", __doc__)
    parser.add_argument("--nodes", default="10,30,100", help="cluster sizes (10,30,100)")
    parser.add_argument(
        "--replicas-per-node", type=int, default=3, help="replicas on each node (3)"
    )
    parser.add_argument("--seconds", type=float, default=1.6, help="simulated duration (1.6)")
    args = parser.parse_args(arguments)
    rows = [
        row
        for nodes in map(int, args.nodes.split(","))
        for row in _measure(nodes, args.replicas_per_node, args.seconds)
    ]
    write_report(args.name, "Idle nodes", vars(args), markdown_table(_COLUMNS, rows))


def _measure(nodes: int, held: int, seconds: float) -> list[tuple[object, ...]]:
    """Returns the rows of the median and of the busiest node."""
    with idle_cluster(nodes, partitions=nodes * held // REPLICAS) as idle:
        costs = idle.costs(seconds).values()
    return [
        (
            nodes,
            name,
            pick([cost.peers for cost in costs]),
            f"{pick([cost.messages for cost in costs]):,.0f}",
            f"{pick([cost.lines for cost in costs]):,.0f}",
        )
        for name, pick in (("median", median_low), ("busiest", max))
    ]
