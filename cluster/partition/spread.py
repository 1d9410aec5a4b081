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
    while chain := _improvement(candidates, chosen, loads):
        for thing, replica in chain:
            loads[chosen[thing]] -= 1
            loads[replica] += 1
            chosen[thing] = replica
    return chosen


def _improvement(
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
        if chain := _relief(source, candidates, chosen, loads):
            return chain
    return []


def _relief(
    source: ReplicaId,
    candidates: Sequence[Sequence[ReplicaId]],
    chosen: Sequence[ReplicaId],
    loads: dict[ReplicaId, int],
) -> list[tuple[int, ReplicaId]]:
    """Returns the shortest chain of (item, new replica) that takes an item off `source`, or [].

    The chain ends at a replica with at least two fewer items. Replicas in between keep their count.
    """
    things: dict[ReplicaId, list[int]] = {}
    for thing, replica in enumerate(chosen):
        things.setdefault(replica, []).append(thing)
    came_by: dict[ReplicaId, int] = {source: -1}
    queue = deque((source,))
    while queue:
        replica = queue.popleft()
        if loads[replica] <= loads[source] - 2:
            chain: list[tuple[int, ReplicaId]] = []
            while replica != source:
                thing = came_by[replica]
                chain.append((thing, replica))
                replica = chosen[thing]
            return chain
        for thing in things.get(replica, ()):
            for option in candidates[thing]:
                if option not in came_by:
                    came_by[option] = thing
                    queue.append(option)
    return []
