"""Plans the *corrective moves* of partitions that would stop with one zone.

Each move takes a replica from a zone that holds too many to a zone that has room for one. No
balancing move adds a replica to a zone at its limit, so only a full disk undoes a correction
(surplus.py).

A zone holds at most a minority of a group, if the nodes allow that. The limit also caps the zone's
share of the load, so balancing never undoes a correction. The planner is greedy and keeps no
history: within a large zone, balancing may afterwards return a partition to a node that it has
left.
"""

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.balance import least_loaded
from kvstore.cluster.partition.map import NodeInfo, PartitionInfo
from kvstore.cluster.partition.moves import Move
from kvstore.cluster.partition.planner_state import WHOLE_CLUSTER, PlannerState, Zone

_Intakes = dict[Zone, dict[ReplicaId, float]]
"""By zone, the nodes that take more data, with the size of the largest partition that fits."""


def corrective_moves(planner: PlannerState) -> list[Move]:
    """Returns the corrective moves that can start now, and records why others are blocked."""
    if not planner.limits_zones:
        return []
    intakes: _Intakes = {planner.zones[node.replica]: {} for node in planner.active}
    for replica in planner.eligible:
        if (intake := planner.intake_bytes(replica)) >= 0:
            intakes[planner.zones[replica]][replica] = intake
    resting = [info for info in planner.map.partitions if planner.is_resting(info)]
    moves = [_correct(planner, info, intakes) for info in resting]
    return [move for move in moves if move is not None]


def _correct(planner: PlannerState, info: PartitionInfo, intakes: _Intakes) -> Move | None:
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
    targets = _targets(planner, info, intakes, problem)
    if not targets:
        return None
    if not planner.can_send(info, source):
        planner.is_busy = True
        return None
    target = least_loaded(planner, info, targets)
    if target is None:
        return None
    if holdup := planner.holdup(info, source, target):
        planner.record_blocked(WHOLE_CLUSTER, f"{problem}, and moves once {holdup.condition}")
        return None
    return planner.plan_move(info, info.members[info.replicas.index(source)], target)


def _targets(
    planner: PlannerState, info: PartitionInfo, intakes: _Intakes, problem: str
) -> list[ReplicaId]:
    """Returns the nodes in zones that have room for another replica of the partition. If there is
    none, records `problem` with its cause."""
    holders, size_bytes = info.replicas, planner.size_bytes(info)
    used = [planner.zones[replica] for replica in holders]
    zones = [zone for zone in intakes if used.count(zone) < planner.zone_limit]
    targets = [
        replica
        for zone in zones
        for replica, intake in intakes[zone].items()
        if size_bytes <= intake and replica not in holders
    ]
    if not targets and WHOLE_CLUSTER not in planner.waiting:
        unable = [
            each for each in planner.active if each.zone in zones and each.replica not in holders
        ]
        planner.record_blocked(WHOLE_CLUSTER, _explain(planner, problem, unable))
    return targets


def _explain(planner: PlannerState, problem: str, unable: list[NodeInfo]) -> str:
    """Says which zone needs a node, given the nodes that are silent or lack space."""
    zones = sorted({node.zone for node in unable})
    where = f"zone {' or '.join(zones)}" if zones else "another zone"
    reason = f"{problem}: {where} needs a running node with more free space"
    running = [node.replica for node in unable if node.replica in planner.eligible]
    is_full = any(planner.nodes[replica].free_bytes is not None for replica in running)
    return f"zone safety is given up for lack of space, so {reason}" if is_full else reason
