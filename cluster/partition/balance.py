"""Chooses target nodes for partitions, and the moves that balance load by node weight.

Ties are broken by distance on the hash ring, so a node that returns gets its old partitions back.
"""

from collections.abc import Container, Iterator
from typing import Final

from kvstore.cluster.ids import MemberId, PartitionId, ReplicaId, replica_of
from kvstore.cluster.partition.map import PartitionInfo
from kvstore.cluster.partition.moves import Move
from kvstore.cluster.partition.planner_state import Holdup, PlannerState
from kvstore.cluster.partition.zones import zone_swaps

_GAP_MIN: Final = 1.99
"""The smallest load gap between two nodes that justifies a move: 2 partitions, less a margin for
rounding. With a smaller gap, a move would only shift the extra partition, possibly forever. With
this gap, each move lowers the sum of squared excesses, so balancing converges."""


def choose_target(planner: PlannerState, info: PartitionInfo, old: MemberId) -> ReplicaId | None:
    """Returns the node that should get a new replica of a partition.

    The new replica replaces member `old`, or is an additional replica if `old` is 0. If no
    node qualifies now, returns None and records the reason in `planner`.

    Free space matters most, and then that the partition survives the loss of any zone. Beyond
    that, an even load matters more than spreading over zones.
    """
    if planner.eligible and planner.nobody_can_receive:
        planner.is_busy = True
        return None
    blocked_node = replica_of(old)
    others = [replica for replica in planner.eligible if replica not in info.replicas]
    if not others:
        planner.record_blocked(blocked_node, f"no other node can take partition {info.partition}")
        return None
    size_bytes = planner.size_bytes(info)
    with_space = [replica for replica in others if size_bytes <= planner.room_bytes(replica)]
    if not with_space:
        is_known = all(planner.nodes[replica].free_bytes is not None for replica in others)
        known = "has space" if is_known else "has reported free space"
        planner.record_blocked(
            blocked_node, f"no other node {known} for partition {info.partition}"
        )
        return None
    zones = [planner.zones[replica] for replica in info.replicas if replica != replica_of(old)]
    ranks = {
        replica: (
            size_bytes > planner.intake_bytes(replica),
            planner.crowds_zone(info, blocked_node, replica),
            planner.excess(replica) > 0,
            zones.count(planner.zones[replica]),
        )
        for replica in with_space
    }
    best = min(ranks.values())
    tied = [replica for replica in with_space if ranks[replica] == best]
    if planner.crowds_zone(info, blocked_node, tied[0]) and _awaits_report(planner, info, old):
        reason = f"the node that should take partition {info.partition} has not reported free space"
        planner.record_blocked(blocked_node, reason)
        return None
    return least_loaded(planner, info, tied)


def _awaits_report(planner: PlannerState, info: PartitionInfo, old: MemberId) -> bool:
    """Returns whether a node in a better zone has only missed the last poll, as in a restart, and
    is worth waiting for. The replacement of a silent node does not wait."""
    return planner.map.replica(replica_of(old)) not in planner.silent and any(
        planner.nodes[replica].free_bytes is None
        and replica not in info.replicas
        and not planner.crowds_zone(info, replica_of(old), replica)
        for replica in planner.eligible
    )


def least_loaded(
    planner: PlannerState, info: PartitionInfo, candidates: list[ReplicaId]
) -> ReplicaId | None:
    """Returns the least loaded of `candidates` for a new replica of a partition, or None while
    that node is receiving another partition."""
    least = min(map(planner.excess, candidates))
    # Any node within one partition of the least loaded node is equally good.
    free = [
        replica
        for replica in candidates
        if planner.excess(replica) < least + 1 and not planner.is_receiving(replica)
    ]
    if not free:
        planner.is_busy = True
        return None
    return min(free, key=lambda replica: planner.distance(info, replica))


def balancing_moves(planner: PlannerState) -> list[Move]:
    """Returns moves from the most overloaded nodes to the most underloaded ones or, once loads are
    even, moves that spread partitions over zones.

    Records the reason if a node is left waiting for its share.
    """
    movable = {info.partition for info in planner.map.partitions if planner.is_resting(info)}
    moves: list[Move] = []
    holders = {replica for partition in movable for replica in planner.map.replicas_of(partition)}
    smallest_bytes = min(map(planner.size_bytes, planner.map.partitions))
    for receiver in sorted(planner.eligible, key=planner.excess):
        if planner.are_sending(holders):
            break
        if planner.is_receiving(receiver):
            continue
        if move := _move_to(receiver, movable, smallest_bytes, planner):
            moves.append(move)
            movable.remove(move.partition)
    is_moving = moves or any(info.is_moving for info in planner.map.partitions)
    return moves if is_moving else zone_swaps(planner, movable)


def _move_to(
    receiver: ReplicaId, movable: Container[PartitionId], smallest_bytes: int, planner: PlannerState
) -> Move | None:
    """Returns the move from an overloaded node to `receiver` that is best for zone diversity.

    No replica enters a zone that is at its limit. No partition is smaller than `smallest_bytes`.
    """
    best: tuple[int, int, PartitionInfo, ReplicaId] | None = None
    too_large: PartitionId | None = None
    held_up: tuple[PartitionInfo, Holdup] | None = None
    intake_bytes = planner.intake_bytes(receiver)
    for source in _sources_for(receiver, planner):
        for info in _offers(source, receiver, movable, planner):
            if planner.size_bytes(info) > intake_bytes:
                too_large = info.partition
            elif holdup := planner.holdup(info, source, receiver):
                held_up = held_up or (info, holdup)
            else:
                loss = _zone_loss(info, source, receiver, planner)
                rank = (loss, planner.distance(info, receiver))
                if best is None or rank < best[:2]:
                    best = (*rank, info, source)
        is_full = too_large is not None and intake_bytes < smallest_bytes
        if is_full or (best is not None and best[0] <= 0):
            break
    if best is not None:
        _, _, info, source = best
        return planner.plan_move(info, info.members[info.replicas.index(source)], receiver)
    if held_up is not None:
        planner.record_holdup(held_up[0], receiver, held_up[1])
    elif too_large is not None and planner.nodes[receiver].free_bytes is not None:
        planner.record_blocked(receiver, f"it has no space for partition {too_large}")
    return None


def _sources_for(receiver: ReplicaId, planner: PlannerState) -> list[ReplicaId]:
    """Returns the nodes that should give `receiver` a partition, the most overloaded first."""
    limit = planner.excess(receiver) + _GAP_MIN
    sources = [node.replica for node in planner.map.nodes if planner.excess(node.replica) >= limit]
    return sorted(sources, key=planner.excess, reverse=True)


def _offers(
    source: ReplicaId, receiver: ReplicaId, movable: Container[PartitionId], planner: PlannerState
) -> Iterator[PartitionInfo]:
    """Yields the partitions of `source` that `receiver` may hold, and whose sender is free."""
    changes_zone = planner.zones[source] != planner.zones[receiver]
    for partition in planner.map.partitions_of(source):
        info = planner.map.partitions[partition]
        if (
            partition in movable
            and receiver not in info.replicas
            and planner.can_send(info, source)
            and not (changes_zone and planner.crowds_zone(info, source, receiver))
        ):
            yield info


def _zone_loss(
    info: PartitionInfo, source: ReplicaId, receiver: ReplicaId, planner: PlannerState
) -> int:
    """Returns by how much a move from `source` to `receiver` changes the number of the
    partition's member pairs that share a zone. Negative is an improvement."""
    zones = [planner.zones[replica] for replica in info.replicas if replica != source]
    return zones.count(planner.zones[receiver]) - zones.count(planner.zones[source])
