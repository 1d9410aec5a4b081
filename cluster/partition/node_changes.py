"""The meta group commands that add, change and remove nodes."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from kvstore.cluster.errors import LAST_COPY, STILL_HOLDS
from kvstore.cluster.ids import MemberId, NodeId, ReplicaId, member_of, replica_of
from kvstore.cluster.partition.effects import MetaResult, changed, refused, unchanged
from kvstore.cluster.partition.map import ClusterMap, NodeInfo, PartitionInfo


@dataclass(frozen=True, slots=True)
class RecordIncarnations:
    """Permanently records each given replica's incarnation: the random id of its data directory."""

    incarnations: Mapping[ReplicaId, int]
    """The incarnation of each replica. Never 0."""


@dataclass(frozen=True, slots=True)
class RecordAddresses:
    """Records new addresses of nodes. Two nodes may briefly share one, as when they swap."""

    addresses: Mapping[ReplicaId, str]


@dataclass(frozen=True, slots=True)
class AddNode:
    """Adds a node to the cluster. The node holds no partitions yet, and is a meta group learner.

    Repeating the command with the same incarnation (the random id of the node's data) changes
    nothing, so it is safe to retry.
    """

    node_id: NodeId
    address: str
    incarnation: int
    """The incarnation of the new node. Never 0."""
    zone: str
    weight: int


@dataclass(frozen=True, slots=True)
class DescribeNode:
    """Sets the zone and weight of a node."""

    replica: ReplicaId
    zone: str
    weight: int


@dataclass(frozen=True, slots=True)
class SetDraining:
    """Starts or stops draining a node, that is, moving all replicas off it."""

    node_id: NodeId
    is_draining: bool


@dataclass(frozen=True, slots=True)
class RemoveNode:
    """Removes a node that holds no partitions. Its replica id and data are never accepted again."""

    node_id: NodeId
    replica: ReplicaId


@dataclass(frozen=True, slots=True)
class ReplaceReplica:
    """Replaces a node's replica in every group with a new one, after the node's data were lost.

    Repeating the command with the same incarnation (the random id of the node's new data) changes
    nothing, so it is safe to retry.
    """

    node_id: NodeId
    replica: ReplicaId
    """The replica to replace."""
    incarnation: int
    """The incarnation of the new replica. Never 0."""


def record_incarnations(state: ClusterMap, command: RecordIncarnations) -> MetaResult:
    """Applies `RecordIncarnations`: stores the random id of each node's data in the cluster map.

    Refuses to change an id that is already recorded.
    """
    for replica, incarnation in sorted(command.incarnations.items()):
        node = state.replica(replica)
        if node is None:
            return refused(state, f"replica {replica} does not belong to the cluster")
        if incarnation == 0 or node.incarnation not in (0, incarnation):
            return refused(state, f"replica {replica} is registered with another incarnation")
    return _with_nodes(
        state,
        [
            replace(node, incarnation=command.incarnations.get(node.replica, node.incarnation))
            for node in state.nodes
        ],
    )


def record_addresses(state: ClusterMap, command: RecordAddresses) -> MetaResult:
    """Applies `RecordAddresses`. Refuses the whole command if any replica is unknown."""
    for replica in sorted(command.addresses):
        if state.replica(replica) is None:
            return refused(state, f"replica {replica} does not belong to the cluster")
    return _with_nodes(
        state,
        [
            replace(node, address=command.addresses.get(node.replica, node.address))
            for node in state.nodes
        ],
    )


def add_node(state: ClusterMap, command: AddNode) -> MetaResult:
    """Applies `AddNode`: assigns the next replica id, leaving the meta group's voters unchanged."""
    for node in state.nodes:
        if command.incarnation == node.incarnation != 0:
            if command.node_id == node.node_id:
                return unchanged(state, f"node {node.node_id} belongs to the cluster already")
            return refused(state, f"node {node.node_id} already uses this data directory")
    if state.node(command.node_id) is not None:
        return refused(state, f"another node is called {command.node_id}")
    if command.incarnation == 0:
        return refused(state, f"node {command.node_id} does not send its incarnation")
    newcomer = NodeInfo(
        replica=state.next_replica,
        node_id=command.node_id,
        address=command.address,
        incarnation=command.incarnation,
        zone=command.zone,
        weight=command.weight,
    )
    return changed(
        state,
        nodes=(*state.nodes, newcomer),  # the highest id so far
        next_replica=ReplicaId(state.next_replica + 1),
        meta_voters=state.voters,
    )


def describe_node(state: ClusterMap, command: DescribeNode) -> MetaResult:
    """Applies `DescribeNode`: updates the node's zone and weight."""
    if state.replica(command.replica) is None:
        return refused(state, f"replica {command.replica} does not belong to the cluster")
    return _with_nodes(
        state,
        [
            replace(node, zone=command.zone, weight=command.weight)
            if node.replica == command.replica
            else node
            for node in state.nodes
        ],
    )


def set_draining(state: ClusterMap, command: SetDraining) -> MetaResult:
    """Applies `SetDraining`. Refuses a drain that would leave too few nodes for all replicas."""
    node = state.node(command.node_id)
    if node is None:
        return refused(state, f"the cluster has no node {command.node_id}")
    if command.is_draining and not node.is_draining and (reason := _why_too_few_nodes(state, node)):
        return refused(state, f"node {node.node_id} cannot be drained: {reason}")
    return _with_nodes(
        state,
        [
            replace(each, is_draining=command.is_draining) if each is node else each
            for each in state.nodes
        ],
    )


def _why_too_few_nodes(state: ClusterMap, node: NodeInfo) -> str:
    """Returns why draining or removing `node` would leave too few nodes for the replication factor,
    or "" if enough would remain.

    Draining nodes do not count as remaining, and their partitions need new nodes too.
    """
    leaving = [each for each in state.nodes if each is node or each.is_draining]
    if not any(state.partitions_of(each.replica) for each in leaving):
        return ""
    left = len(state.nodes) - len(leaving)
    needed = state.settings.replication_factor
    if left >= needed:
        return ""
    return (
        f"{needed} replicas of each partition need {needed} nodes, and {left} would be left."
        " Add a node first, or lower the number with `kvstore configure --replicas`"
    )


def remove_node(state: ClusterMap, command: RemoveNode) -> MetaResult:
    """Applies `RemoveNode`. Refuses to remove a node that the cluster still needs."""
    node = state.node(command.node_id)
    if node is None:
        if state.has_replaced(command.replica):
            return unchanged(state, f"node {command.node_id} was removed before")
        return refused(state, f"the cluster has no node {command.node_id}")
    if node.replica != command.replica:
        return refused(state, f"node {node.node_id} is replica {node.replica} by now")
    reason = _why_needed(state, node)
    if reason:
        return refused(state, f"node {node.node_id} cannot be removed: {reason}")
    return changed(state, nodes=tuple(each for each in state.nodes if each is not node))


def _why_needed(state: ClusterMap, node: NodeInfo) -> str:
    """Returns why the cluster still needs `node`, or "" if it does not."""
    held = state.partitions_of(node.replica)
    if held:
        return f"it {STILL_HOLDS} {len(held)} partitions, such as {held[0]}"
    if node.replica in state.voters:
        return "it still votes in the meta group"
    return "" if node.is_draining else _why_too_few_nodes(state, node)


def replace_replica(state: ClusterMap, command: ReplaceReplica) -> MetaResult:
    """Applies `ReplaceReplica`. Refuses if a group has no majority without the old replica.

    Enforces invariant M3 of docs/internals/protocols.md.
    """
    old = state.node(command.node_id)
    if old is None:
        return refused(state, f"the cluster has no node {command.node_id}")
    if old.incarnation == command.incarnation:
        return unchanged(state, "it has its new replica id already")
    if old.replica != command.replica or command.incarnation == 0:
        return refused(state, f"node {command.node_id} is replica {old.replica} by now")
    reason = why_data_is_needed(state, old.replica)
    if reason:
        return refused(state, reason)
    new = state.next_replica
    others = [node for node in state.nodes if node is not old]
    return changed(
        state,
        nodes=(
            *others,
            replace(old, replica=new, incarnation=command.incarnation),
        ),  # the highest id so far
        partitions=tuple(
            _with_replica_replaced(info, old.replica, new) for info in state.partitions
        ),
        next_replica=ReplicaId(new + 1),
        meta_voters=tuple(
            sorted(new if voter == old.replica else voter for voter in state.meta_voters)
        ),
    )


def why_data_is_needed(state: ClusterMap, replica: ReplicaId) -> str:
    """Returns why the data of `replica` cannot be given up, or "" if every group has a majority
    without it.

    During a move, a group may have either its old or its new membership, so the check covers both.
    """
    voters = len(state.voters)
    if replica in state.voters and not _tolerates_one_failure(voters):
        kind = "nodes" if voters == len(state.nodes) else "nodes that vote"
        return f"the cluster has {voters} {kind}: without this one there is no majority"
    for partition in state.partitions_of(replica):
        info = state.partitions[partition]
        old = (*info.settled, *map(replica_of, info.leaving))
        count = min(len(group) for group in (info.replicas, old) if replica in group)
        if not _tolerates_one_failure(count):
            return (
                f"partition {partition} has {count} replicas: what this node has of it {LAST_COPY}"
            )
    return ""


def _tolerates_one_failure(voters: int) -> bool:
    """Returns whether a group of `voters` voters keeps its majority after losing one."""
    return 2 * (voters - 1) > voters


def _with_replica_replaced(info: PartitionInfo, old: ReplicaId, new: ReplicaId) -> PartitionInfo:
    """Returns `info` with replica `old` replaced by `new`. If `old` was leaving the partition,
    it is simply dropped, since it has lost its data."""

    def successor(member: MemberId) -> MemberId:
        return member_of(new, 0) if replica_of(member) == old else member

    return replace(
        info,
        members=tuple(map(successor, info.members)),
        leaving=tuple(member for member in info.leaving if replica_of(member) != old),
        coming=successor(info.coming),
    )


def _with_nodes(state: ClusterMap, nodes: list[NodeInfo]) -> MetaResult:
    if tuple(nodes) == state.nodes:
        return unchanged(state, "it is recorded already")
    return changed(state, nodes=tuple(nodes))
