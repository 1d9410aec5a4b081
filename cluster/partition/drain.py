"""Checks, before a node is drained, that the drain can complete."""

from collections.abc import Mapping
from math import inf

from kvstore.cluster.ids import GroupId, NodeId, PartitionId, ReplicaId, group_of
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import Effect, SetDraining, apply, why_data_is_needed
from kvstore.cluster.partition.planner_state import (
    SILENT_AFTER_S,
    GroupReport,
    NodeObservation,
    PlannerSettings,
)


def check_drain(
    cluster_map: ClusterMap,
    node_id: NodeId,
    nodes: Mapping[ReplicaId, NodeObservation],
    groups: Mapping[GroupId, GroupReport],
    settings: PlannerSettings,
) -> str:
    """Returns the reason why a drain of `node_id` could not complete, or "" if it can.

    Nodes that are already draining are included, since they compete for the same target nodes.
    """
    result = apply(cluster_map, SetDraining(node_id, True))
    state, node = result.state, cluster_map.node(node_id)
    if result.effect is Effect.REFUSED or state is None or node is None:
        return result.reason
    report = nodes.get(node.replica)
    if report is not None and report.silent_s > SILENT_AFTER_S:
        reason = why_data_is_needed(state, node.replica)
        if reason:
            return f"node {node_id} is unreachable, and {reason}"
    return _why_no_space(state, nodes, groups, settings)


def leaderless_partition(
    cluster_map: ClusterMap, replica: ReplicaId, groups: Mapping[GroupId, GroupReport]
) -> PartitionId | None:
    """Returns a partition of `replica` that cannot move because it has no leader, or None."""
    held = cluster_map.partitions_of(replica)
    return next((partition for partition in held if group_of(partition) not in groups), None)


def _why_no_space(
    state: ClusterMap,
    nodes: Mapping[ReplicaId, NodeObservation],
    groups: Mapping[GroupId, GroupReport],
    settings: PlannerSettings,
) -> str:
    """Returns why the draining partitions do not fit on other nodes, or "" if they do.

    Places the largest partition first, on the node with the most free space. A node that has just
    started and not yet reported its free space is assumed to have enough; the planner waits for it.
    """
    free_bytes = {
        node.replica: (inf if report.free_bytes is None else report.free_bytes)
        - settings.reserve_bytes
        for node in state.nodes
        if not node.is_draining
        and (report := nodes.get(node.replica)) is not None
        and report.silent_s <= SILENT_AFTER_S
    }

    def size_bytes(partition: PartitionId) -> int:
        group = groups.get(group_of(partition))
        return 0 if group is None else group.size_bytes

    to_move = [
        partition
        for node in state.nodes
        if node.is_draining
        for partition in state.partitions_of(node.replica)
        if node.replica in state.replicas_of(partition)
    ]
    taken: set[tuple[PartitionId, ReplicaId]] = set()
    for partition in sorted(to_move, key=size_bytes, reverse=True):
        others = [
            replica
            for replica in free_bytes
            if replica not in state.replicas_of(partition) and (partition, replica) not in taken
        ]
        best = max(others, key=free_bytes.__getitem__, default=None)
        if best is None:
            return f"no other node can take partition {partition}: too few nodes are reachable"
        free_bytes[best] -= size_bytes(partition)
        if free_bytes[best] < 0:
            return f"no other node has space for partition {partition}"
        taken.add((partition, best))
    return ""
