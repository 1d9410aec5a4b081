"""Recognizes a cluster that a recovery has split into parts with different data."""

from kvstore.cluster.errors import LOST_NODES_SERVE, RECOVERED_TWICE
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.lineage import continues
from kvstore.cluster.partition.map import ClusterMap


def describe_split(one: ClusterMap, other: ClusterMap) -> str | None:
    """Returns an error message if the maps belong to separately recovered parts of one cluster.

    Maps that share a node do not: that node has left one history for the other, as it does when a
    rollback of its volume undoes a recovery.
    """
    if one.cluster_id != other.cluster_id or _node_keys(one) & _node_keys(other):
        return None
    if _may_follow(one, other) or _may_follow(other, one):
        return None
    parts = sorted(
        [", ".join([f"{n.node_id} at {n.address}" for n in each.nodes]) for each in (one, other)]
    )
    return (
        f"{RECOVERED_TWICE} into [{parts[0]}] and [{parts[1]}], which have different data: back"
        " up each part through its own endpoints, then stop one for good, and restart its clients"
    )


def describe_rival(own: ClusterMap, found: ClusterMap) -> str | None:
    """Returns a warning if `found` comes from nodes that the recovered cluster `own` has declared
    lost, and that have removed one of its nodes in turn.

    Lost nodes normally exit when they call a survivor, but they never call one that they removed.
    """
    if (
        own.cluster_id != found.cluster_id
        or found.recovery_index >= own.recovery_index
        or not any(found.has_replaced(node.replica) for node in own.nodes)
    ):
        return None
    nodes = ", ".join([f"{each.node_id} at {each.address}" for each in found.nodes])
    return (
        f"{LOST_NODES_SERVE}, [{nodes}], which has different data: back up each part through its"
        " own endpoints, then stop one for good, and restart its clients"
    )


def _may_follow(later: ClusterMap, earlier: ClusterMap) -> bool:
    """Returns whether `later` may be a later map in the history of `earlier`.

    Recoveries below feature level 3 have no ids. But a removed replica never returns, so a map that
    lists one does not follow the recovery that removed it.
    """
    has_returned = earlier.recovery_index not in (0, later.recovery_index) and any(
        earlier.has_replaced(node.replica) for node in later.nodes
    )
    return continues(later.lineage, earlier.lineage) and not has_returned


def _node_keys(cluster_map: ClusterMap) -> set[tuple[ReplicaId, str, str]]:
    """Both parts of a split cluster assign the same replica ids, so an id alone proves nothing."""
    return {(node.replica, node.node_id, node.address) for node in cluster_map.nodes}
