"""Plans the *corrective moves* of partitions that would stop with one zone.

Each move takes a replica from a zone that holds too many to a zone that has room for one. No
balancing move adds a replica to a zone at its limit, so a correction is never undone.
"""

from __future__ import annotations

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.balance import least_loaded
from kvstore.cluster.partition.map import PartitionInfo
from kvstore.cluster.partition.moves import Move
from kvstore.cluster.partition.planner_state import WHOLE_CLUSTER, PlannerState


def corrective_moves(planner: PlannerState) -> list[Move]:
    """Returns the corrective moves that can start now, and records why others are blocked."""
    if not planner.limits_zones:
        return []
    moves = [_correct(planner, info) for info in planner.map.partitions if not info.is_moving]
    return [move for move in moves if move is not None]


def _correct(planner: PlannerState, info: PartitionInfo) -> Move | None:
    """Returns the next corrective move of a partition, if it needs one and can start it now."""
    zones = [planner.zones[replica] for replica in info.replicas]
    crowded = [
        replica
        for replica in info.replicas
        if zones.count(planner.zones[replica]) > planner.zone_limit
    ]
    if not crowded:
        return None
    source = max(reversed(crowded), key=planner.excess)  # on a tie, the preferred leader stays
    problem = f"partition {info.partition} would stop with zone {planner.zones[source]}"
    if not planner.is_ready(info):
        planner.record_blocked(WHOLE_CLUSTER, f"{problem}, and moves once all its replicas are up")
        return None
    if not planner.can_send(info, source):
        planner.is_busy = True
        return None
    target = _choose_target(planner, info, problem)
    member = info.members[info.replicas.index(source)]
    return None if target is None else planner.plan_move(info, member, target)


def _choose_target(planner: PlannerState, info: PartitionInfo, problem: str) -> ReplicaId | None:
    """Returns a node in a zone that has room for another replica of the partition. If there is
    none, records `problem` with the zones that need a node."""
    zones = [planner.zones[replica] for replica in info.replicas]
    fitting = [
        node.replica
        for node in planner.active
        if node.replica not in info.replicas
        and zones.count(planner.zones[node.replica]) < planner.zone_limit
    ]
    targets = [
        replica
        for replica in fitting
        if replica in planner.eligible and planner.has_headroom(replica, info)
    ]
    if fitting and not targets:
        planner.record_blocked(WHOLE_CLUSTER, f"{problem}: {_advice(planner, fitting)}")
    return least_loaded(planner, info, targets) if targets else None


def _advice(planner: PlannerState, unable: list[ReplicaId]) -> str:
    """Says which zone needs a node, given the nodes that are silent or lack space."""
    zones = sorted({node.zone for node in planner.active if node.replica in unable} - {""})
    where = f"zone {' or '.join(zones)}" if zones else "another zone"
    return f"{where} needs a running node with more free space"
