"""Explains why leaders have not moved after `kvstore leaders gather` or `spread`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvstore.client.admin.catching_up import node_reason

if TYPE_CHECKING:
    from kvstore import LeaderPlacement
    from kvstore.client.admin.status import ClusterStatus, NodeStatus

_VOTE_SYNC_MS_MAX: Final = 300
"""Half of the default election timeout (cluster/fitness/successors.py)."""
_NAMED_MAX: Final = 3


def describe_unsettled(placement: LeaderPlacement, status: ClusterStatus | None) -> str:
    """Says how many leaders have not moved, and which of their replicas may hold them up."""
    count = len(placement.unsettled)
    sentence = f"{count} {'leader has' if count == 1 else 'leaders have'} not moved yet"
    reasons = [] if status is None else _obstacles(placement, status)
    if not reasons:
        return f"{sentence}; they will move later. kvstore status shows their progress"
    return (
        f"{sentence}: {'; '.join(reasons[:_NAMED_MAX])}. They will move later, once the new leader"
        " is fit and a majority of the replicas can vote in time"
    )


def _obstacles(placement: LeaderPlacement, status: ClusterStatus) -> list[str]:
    """Returns what is wrong with each node that a transfer needs, the preferred leaders first."""
    groups = [status.partitions[partition] for partition in placement.unsettled]
    preferred = {placement.preferred[partition] for partition in placement.unsettled}
    voters = {name for group in groups for name in group.replicas}
    behind = {
        name
        for group in groups
        if group.quorum is not None and group.quorum.ready
        for name in group.quorum.nodes - group.quorum.ready
    }
    nodes = sorted(status.nodes, key=lambda node: node.node_id not in preferred)
    found = [
        _obstacle(status, node, is_behind=node.node_id in behind)
        for node in nodes
        if node.node_id in voters
    ]
    return [each for each in found if each]


def _obstacle(status: ClusterStatus, node: NodeStatus, *, is_behind: bool) -> str:
    name = node.node_id
    if reason := node_reason(status, node):
        return reason
    if node.unfit_reason:
        return f"{name} should not lead, as {node.unfit_reason}"
    if (sync_ms := node.log_write_ms_max or 0) > _VOTE_SYNC_MS_MAX:
        return f"a sync of {name} took {sync_ms:.0f} ms, too long to vote during a transfer"
    if name in status.badly_linked_nodes:
        return f"the links of {name} are faulty"
    return f"{name} has not caught up" if is_behind else ""
