"""Assigns each of many items to one of its candidate replicas, as evenly as possible."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from kvstore.cluster.ids import ReplicaId


def spread(candidates: Sequence[Sequence[ReplicaId]]) -> list[ReplicaId]:
    """Picks one replica from each sequence of candidates, keeping the counts as even as possible.

    Each sequence must be non-empty and in order of preference, which breaks ties. The result is an
    *optimal semi-matching* (Harvey, Ladner, Lovász, Tamir, "Semi-matchings for bipartite graphs and
    load balancing", 2006): no other choice has a smaller maximum count or a smaller sum of squared
    counts. So the counts differ by at most one whenever that is possible. Takes O(total candidates)
    per reassigned item.
    """
    loads: dict[ReplicaId, int] = {replica: 0 for options in candidates for replica in options}
    chosen: list[ReplicaId] = []
    for options in candidates:
        choice = min(options, key=loads.__getitem__)  # on a tie the first wins
        loads[choice] += 1
        chosen.append(choice)
    while chain := _find_improvement(candidates, chosen, loads):
        for item, replica in chain:
            loads[chosen[item]] -= 1
            loads[replica] += 1
            chosen[item] = replica
    return chosen


def _find_improvement(
    candidates: Sequence[Sequence[ReplicaId]],
    chosen: Sequence[ReplicaId],
    loads: dict[ReplicaId, int],
) -> list[tuple[int, ReplicaId]]:
    """Returns a chain of (item, new replica) reassignments that makes `loads` more even, by
    lowering their sum of squares. Returns [] if that sum is minimal."""
    enough = min(loads.values(), default=0) + 1
    for source in sorted(loads, key=lambda replica: (-loads[replica], replica)):
        if loads[source] <= enough:
            break
        if chain := _augmenting_path(source, candidates, chosen, loads):
            return chain
    return []


def _augmenting_path(
    source: ReplicaId,
    candidates: Sequence[Sequence[ReplicaId]],
    chosen: Sequence[ReplicaId],
    loads: dict[ReplicaId, int],
) -> list[tuple[int, ReplicaId]]:
    """Returns the shortest chain of reassignments that takes one item away from `source`.

    Each reassignment is a pair (item, new replica). The chain ends at a replica that has at
    least two fewer items than `source`. Each replica in between gains one item and loses
    one. Returns [] if there is no such chain.
    """
    items_by_replica: dict[ReplicaId, list[int]] = {}
    for item, replica in enumerate(chosen):
        items_by_replica.setdefault(replica, []).append(item)
    reached_via: dict[ReplicaId, int] = {source: -1}
    queue = deque((source,))
    while queue:
        replica = queue.popleft()
        if loads[replica] <= loads[source] - 2:
            chain: list[tuple[int, ReplicaId]] = []
            while replica != source:
                item = reached_via[replica]
                chain.append((item, replica))
                replica = chosen[item]
            return chain
        for item in items_by_replica.get(replica, ()):
            for option in candidates[item]:
                if option not in reached_via:
                    reached_via[option] = item
                    queue.append(option)
    return []
