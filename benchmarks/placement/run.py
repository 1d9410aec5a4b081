"""Compares kvstore's placement with a hash ring, jump hash, rendezvous hashing and Maglev.

Starts no nodes. Every key has one copy, because jump hash and Maglev define no replicas. The other
methods place single keys, which suits them best. One column shows their balance when they place
whole partitions, as a store with one Raft group per partition must.

Shares are means over clusters with different node names. Times are CPU time in Python, where the
loops of jump hash and rendezvous hashing cost far more than in compiled code.

example:
  python -m benchmarks placement --nodes 30 --partitions 1024
"""

import sys
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from operator import ne
from statistics import mean, median
from typing import Final, NamedTuple

from benchmarks.placement.methods import Lookup, jump, maglev, planned, rendezvous, ring
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore.cluster.ids import NodeId

Method = Callable[[Sequence[NodeId], Sequence[NodeId]], Lookup]
"""Takes a cluster's first nodes and its present nodes. Only kvstore's result depends on both."""

_DEFAULT_PARTITIONS: Final = 16
_DRAWS: Final = 50
_TURNS: Final = 31
_KEYS_PER_TURN: Final = 2000


class Shares(NamedTuple):
    """A method's results in one cluster."""

    excess: float
    """How far the fullest node is above the mean."""
    moved_by_join: float
    moved_by_leave: float


def methods(partitions: int) -> dict[str, Method]:
    """Returns the methods by name."""
    return {
        f"kvstore, {_DEFAULT_PARTITIONS} partitions": partial(
            planned, partitions=_DEFAULT_PARTITIONS
        ),
        f"kvstore, {partitions} partitions": partial(planned, partitions=partitions),
        "ring": lambda _, nodes: ring(nodes),
        "jump": lambda _, nodes: jump(nodes),
        "rendezvous": lambda _, nodes: rendezvous(nodes),
        "Maglev": lambda _, nodes: maglev(nodes),
    }


def measure(method: Method, nodes: Sequence[NodeId], leaver: int, keys: Sequence[bytes]) -> Shares:
    """Places `keys` on `nodes`, then with one more node, then without node number `leaver`."""
    # Jump hash can drop only its last number. It moves least if the last node takes the free one.
    fewer = list(nodes)
    fewer[leaver] = fewer[-1]
    fewer.pop()
    before, joined, left = (
        list(map(method(nodes, now), keys)) for now in (nodes, [*nodes, NodeId("new")], fewer)
    )
    return Shares(
        excess=_excess(before, len(nodes)),
        moved_by_join=sum(map(ne, before, joined)) / len(keys),
        moved_by_leave=sum(map(ne, before, left)) / len(keys),
    )


def _excess(owners: Sequence[NodeId], nodes: int) -> float:
    return max(Counter(owners).values()) * nodes / len(owners) - 1


def _excess_of_partitions(method: Method, nodes: Sequence[NodeId], partitions: int) -> float:
    """Places whole partitions. So few items depend on luck, so their names vary over many draws."""
    lookup = method(nodes, nodes)
    return mean(
        _excess([lookup(b"%d/%d" % (draw, number)) for number in range(partitions)], len(nodes))
        for draw in range(_DRAWS)
    )


def _lookup_ns(lookups: Mapping[str, Lookup], keys: Sequence[bytes]) -> dict[str, float]:
    """Returns the median CPU time of each lookup. They take turns, so that noise hits all alike."""
    times: dict[str, list[float]] = {name: [] for name in lookups}
    for _ in range(_TURNS):
        for name, lookup in lookups.items():
            start_ns = time.thread_time_ns()
            for key in keys:
                lookup(key)
            times[name].append((time.thread_time_ns() - start_ns) / len(keys))
    return {name: median(each) for name, each in times.items()}


def compare(nodes: int, partitions: int, key_count: int, trials: int) -> str:
    """Returns the table of results."""
    keys = [b"key/%d" % number for number in range(key_count)]
    clusters = [[NodeId(f"c{trial}-n{n}") for n in range(nodes)] for trial in range(trials)]
    compared = methods(partitions)
    lookups = {name: method(clusters[0], clusters[0]) for name, method in compared.items()}
    lookup_ns = _lookup_ns(lookups, keys[:_KEYS_PER_TURN])
    rows = [["ideal", "+0%", "+0%", f"{1 / (nodes + 1):.1%}", f"{1 / nodes:.1%}", ""]]
    for name, method in compared.items():
        print(f"measuring {name}", file=sys.stderr)
        results = [
            measure(method, cluster, trial * nodes // trials, keys)
            for trial, cluster in enumerate(clusters)
        ]
        excess, joined, left = map(mean, zip(*results, strict=True))
        if name.startswith("kvstore"):
            balance = ["", f"{excess:+.0%}"]
        else:
            coarse = mean(_excess_of_partitions(method, each, partitions) for each in clusters)
            balance = [f"{excess:+.0%}", f"{coarse:+.0%}"]
        rows.append([name, *balance, f"{joined:.1%}", f"{left:.1%}", f"{lookup_ns[name]:,.0f} ns"])
    balances = ("fullest node, placing keys", "placing partitions")
    return markdown_table(("method", *balances, "a join moves", "a leave moves", "lookup"), rows)


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark."""
    parser = parser_for("placement", __doc__)
    parser.add_argument("--nodes", type=int, default=10, help="nodes before a change (10)")
    parser.add_argument("--partitions", type=int, default=256, help="partitions (256)")
    parser.add_argument("--keys", type=int, default=200_000, help="keys to place (200,000)")
    parser.add_argument("--trials", type=int, default=5, help="clusters to average over (5)")
    args = parser.parse_args(arguments)
    if not (2 <= args.nodes <= args.partitions <= 1024 and min(args.keys, args.trials) > 0):
        parser.error("needs a key, a trial, and 2 ≤ nodes ≤ partitions ≤ 1,024")
    sizes = {name: getattr(args, name) for name in ("nodes", "partitions", "keys", "trials")}
    table = compare(args.nodes, args.partitions, args.keys, args.trials)
    write_report(args.name, "Placement", machine_info() | sizes, table)
