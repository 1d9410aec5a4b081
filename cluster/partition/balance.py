"""Chooses target nodes for partitions, and the moves that balance load by node weight.

Ties are broken by distance on the hash ring, so a node that returns gets its old partitions back.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from kvstore.cluster.ids import MemberId, PartitionId, ReplicaId, replica_of
from kvstore.cluster.partition.map import PartitionInfo
from kvstore.cluster.partition.moves import NOBODY, Move
from kvstore.cluster.partition.outlook import Outlook
from kvstore.cluster.partition.zones import zone_swaps

_GAP_MIN: Final = 1.99
"""The smallest load gap between two nodes that justifies a move: 2 partitions, less a margin for
rounding. With a smaller gap, a move would only shift the extra partition, possibly forever. With
this gap, each move lowers the sum of squared excesses, so balancing converges."""


def place_for(outlook: Outlook, info: PartitionInfo, old: MemberId) -> ReplicaId | None:
    """Returns the node that should replace member `old` of a partition, or add a replica if `old`
    is 0.

    Returns None, and records the reason in `planner`, if no node qualifies now. Load outranks
    zones: a second member in the same zone is better than a node that is already above its share.
    """
    if outlook.suited and outlook.nobody_can_receive:
        outlook.is_busy = True
        return None
    sake = replica_of(old)
    others = [replica for replica in outlook.suited if replica not in info.replicas]
    if not others:
        outlook.waits(sake, f"no other node can take partition {info.partition}")
        return None
    with_space = [replica for replica in others if outlook.has_space(replica, info)]
    if not with_space:
        is_known = all(outlook.nodes[replica].free_bytes is not None for replica in others)
        known = "has space" if is_known else "has reported free space"
        outlook.waits(sake, f"no other node {known} for partition {info.partition}")
        return None
    zones = [outlook.zones[replica] for replica in info.replicas if replica != replica_of(old)]
    ranks = {
        replica: (outlook.excess(replica) > 0, zones.count(outlook.zones[replica]))
        for replica in with_space
    }
    best = min(ranks.values())
    equals = [replica for replica in with_space if ranks[replica] == best]
    least = min(map(outlook.excess, equals))
    # Any node within one partition of the least loaded node is equally good.
    free = [
        replica
        for replica in equals
        if outlook.excess(replica) < least + 1 and not outlook.is_receiving(replica)
    ]
    if not free:
        outlook.is_busy = True
        return None
    return min(free, key=lambda replica: outlook.distance(info, replica))


def balancing_moves(outlook: Outlook) -> list[Move]:
    """Returns moves from the most overloaded nodes to the most underloaded ones or, once loads are
    even, moves that spread partitions over zones.

    Skips partitions with an unavailable or lagging voter, whose repair is more urgent.
    """
    movable = {
        info.partition
        for info in outlook.map.partitions
        if (group := outlook.group(info)) is not None
        and group.ready >= group.voters
        and outlook.is_free(info, NOBODY)
    }
    moves: list[Move] = []
    holders = {replica for partition in movable for replica in outlook.map.replicas_of(partition)}
    for receiver in sorted(outlook.suited, key=outlook.excess):
        if outlook.are_sending(holders):
            break
        if not outlook.is_receiving(receiver) and (move := _move_to(receiver, movable, outlook)):
            moves.append(move)
            movable.remove(move.partition)
    is_moving = moves or any(info.is_moving for info in outlook.map.partitions)
    return moves if is_moving else zone_swaps(outlook, movable)


def _move_to(receiver: ReplicaId, movable: Container[PartitionId], outlook: Outlook) -> Move | None:
    """Returns the move from an overloaded node to `receiver` that is best for zone diversity."""
    limit = outlook.excess(receiver) + _GAP_MIN
    givers = [node.replica for node in outlook.map.nodes if outlook.excess(node.replica) >= limit]
    best: tuple[int, int, PartitionInfo, ReplicaId] | None = None
    too_large: PartitionId | None = None
    for giver in sorted(givers, key=outlook.excess, reverse=True):
        for partition in outlook.map.partitions_of(giver):
            info = outlook.map.partitions[partition]
            if (
                partition not in movable
                or receiver in info.replicas
                or not outlook.can_send(info, giver)
            ):
                continue
            if not outlook.has_space(receiver, info):
                too_large = partition
                continue
            rank = (_zone_loss(info, giver, receiver, outlook), outlook.distance(info, receiver))
            if best is None or rank < best[:2]:
                best = (*rank, info, giver)
        if best is not None and best[0] <= 0:
            break
    if best is None:
        if too_large is not None and outlook.nodes[receiver].free_bytes is not None:
            outlook.waits(receiver, f"it has no space for partition {too_large}")
        return None
    _, _, info, giver = best
    return outlook.move(info, info.members[info.replicas.index(giver)], receiver)


def _zone_loss(info: PartitionInfo, giver: ReplicaId, receiver: ReplicaId, outlook: Outlook) -> int:
    """Returns by how much a move from `source` to `receiver` changes the number of the
    partition's member pairs that share a zone. Negative is an improvement."""
    zones = [outlook.zones[replica] for replica in info.replicas if replica != giver]
    return zones.count(outlook.zones[receiver]) - zones.count(outlook.zones[giver])
