"""Names the state of a node for people, on a terminal and in the dashboard."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvstore.client.admin.health import unreachable_state

if TYPE_CHECKING:
    from kvstore.client.admin.status import ClusterStatus, NodeStatus, Shape


def node_state(status: ClusterStatus, node: NodeStatus) -> str:
    """Returns the most urgent of a node's states: "down", "late", "rejoining", "full", "degraded"
    (its links are faulty), "unfit" (to lead), "overloaded", "draining", "joining" or "up"."""
    if not node.is_reachable:
        return unreachable_state(node)
    if node.short_of_space:
        return "full"
    if node.node_id in status.badly_linked_nodes:
        return "degraded"
    if node.unfit_reason:
        return "unfit"
    if node.overload_ms:
        return "overloaded"
    return (status.shape and membership_change(status.shape, node)) or "up"


def membership_change(placement: Shape, node: NodeStatus) -> str | None:
    """Returns "draining" or "joining", or None for an ordinary member."""
    own = placement.nodes.get(node.node_id)
    if own is None:
        return None
    if own.is_draining:
        return "draining"
    return "joining" if own.partitions == own.coming and not placement.is_settled else None
