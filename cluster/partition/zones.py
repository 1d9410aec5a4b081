"""Spreads each partition's replicas over more zones, once the nodes' loads are even.

It does so by swapping members between two partitions. Suppose that partition A has several
members in a zone where partition B has none. A then gives one of those members to B. In return,
A gets a member from a zone in which B has more members than A. Every node keeps its load, so
load balancing does not undo the swap. Each swap reduces the number of pairs of members that
share a zone, so the process terminates.
"""

from collections import Counter
from collections.abc import Iterable
from itertools import islice, product
from typing import Final

from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.map import PartitionInfo
from kvstore.cluster.partition.moves import Move
from kvstore.cluster.partition.planner_state import PlannerState, Zone

_TRIED_MAX: Final = 1000
"""The maximum number of partition pairs to try per zone. Usually the first pair can swap."""


def zone_swaps(planner: PlannerState, movable: Iterable[PartitionId]) -> list[Move]:
    """Returns moves that spread replicas over more zones without changing any node's load.

    The moves come in pairs, by which two of the `movable` partitions swap a member. All can run
    concurrently.
    """
    if len(set(planner.zones.values())) == len(planner.zones):
        return []
    used = {
        partition: Counter(planner.zones[replica] for replica in planner.map.replicas_of(partition))
        for partition in sorted(movable)
    }
    crowded = {zone for zones in used.values() for zone, count in zones.items() if count > 1}
    moves: list[Move] = []
    for zone in sorted(crowded, key=str):
        several = [partition for partition, zones in used.items() if zones[zone] > 1]
        none = [partition for partition, zones in used.items() if not zones[zone]]
        for first, second in islice(product(several, none), _TRIED_MAX):
            if first not in used or second not in used:
                continue  # already part of a swap
            other = max(used[second], key=lambda each: used[second][each] - used[first][each])
            swap = _swap(planner, (first, zone), (second, other))
            if swap:
                moves += swap
                del used[first], used[second]
    return moves


def _swap(
    planner: PlannerState, one: tuple[PartitionId, Zone], other: tuple[PartitionId, Zone]
) -> list[Move]:
    """Returns the two moves by which two partitions exchange a member.

    `one` and `other` each name a partition and the zone of the member that it gives up. Returns []
    if either node is busy or lacks space, or if a move is held up.
    """
    first, second = (planner.map.partitions[partition] for partition, _ in (one, other))
    first_node, second_node = (
        _member_to_swap(planner, first, second, one[1]),
        _member_to_swap(planner, second, first, other[1]),
    )
    if (
        {first_node, second_node} <= set(planner.eligible)
        and not (planner.is_receiving(first_node) or planner.is_receiving(second_node))
        and not planner.crowds_zone(first, first_node, second_node)
        and planner.can_send(first, first_node)
        and planner.can_send(second, second_node)
        and planner.has_space(second_node, first)
        and planner.has_space(first_node, second)
        and planner.sender(first, first_node) != planner.sender(second, second_node)
    ):
        halves = ((first, first_node, second_node), (second, second_node, first_node))
        for info, old, new in halves:
            if holdup := planner.holdup(info, old, new):
                planner.record_holdup(info, new, holdup)
                return []
        return [
            planner.plan_move(info, info.members[info.replicas.index(old)], new)
            for info, old, new in halves
        ]
    return []


def _member_to_swap(
    planner: PlannerState, info: PartitionInfo, to: PartitionInfo, zone: Zone
) -> ReplicaId:
    """Returns the node in `zone` that should leave partition `info` and join partition `to`.

    The node is not yet a member of `to` and, if possible, is not the preferred leader of `info`.
    """
    return next(
        replica
        for replica in reversed(info.replicas)
        if planner.zones[replica] == zone and replica not in to.replicas
    )
