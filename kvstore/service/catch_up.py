"""Determines whether a node has caught up, so that a rolling restart may stop the next node.

A node that knows the leaders of its groups may still lack log entries, or may not be a voter
yet. A follower cannot tell whether it lacks entries, because the leader caps the commit index
that it sends at the follower's match index. The node therefore asks the leaders for their
status.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from kvstore.client.admin.status import Leaders, leaders_in, pending_voters, voters_by_map
from kvstore.client.transport.channel import STATUS, OpenChannel, try_call_nodes
from kvstore.cluster.ids import META_GROUP, group_of, partition_of
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.service.node_view import NodeView

STARTING: Final = "starting"
INTERVAL_S: Final = 0.5
"""The time between checks. A node has this long to apply what the leaders reported as committed."""


async def watch_catch_up(
    view: NodeView, open_channel: OpenChannel, report: Callable[[str], None]
) -> None:
    """Calls `report` with each new reason why the node has not caught up, or "" once it has.

    Runs until it is cancelled. A node that has caught up sends no requests until it loses a leader.
    """
    reason = STARTING
    while True:
        before = reason
        if outage := outage_reason(view):
            reason = outage
        elif reason:
            leaders = await _fetch_leader_statuses(view, open_channel)
            if reason := lag_reason(view, leaders):
                await asyncio.sleep(INTERVAL_S)
                reason = lag_reason(view, leaders)
        if reason != before:
            report(reason)
        await asyncio.sleep(INTERVAL_S)


def outage_reason(view: NodeView) -> str:
    """Returns why the node cannot serve requests (it is starting, or a partition has no leader); ""
    if it can."""
    if view.is_serving():
        return ""
    return "a partition has no leader" if view.partitions else STARTING


def lag_reason(view: NodeView, leaders: Leaders) -> str:
    """Returns why this node has not caught up yet, or "" if it has.

    The message names a Raft group in which the node lacks entries or is not yet a voter.
    `leaders` holds the status of each group, as reported by the group's leader.
    """
    cluster_map = view.host.meta.map
    if cluster_map is None:
        return STARTING
    for group in (META_GROUP, *map(group_of, cluster_map.partitions_of(view.me))):
        replica = view.host.replicas.get(group)
        if replica is not None and replica.is_leader:
            continue
        name = "the meta group" if group == META_GROUP else f"partition {partition_of(group)}"
        if group not in leaders:
            if group == META_GROUP or view.me in voters_by_map(cluster_map, group):
                return f"the leader of {name} does not respond"
            continue
        _, leader = leaders[group]
        if view.me in pending_voters(cluster_map, group, leader):
            return f"{name} has not made this node a voter yet"
        # A partition that is still moving here does not depend on this node.
        is_needed = view.me in leader.voter_ids or group == META_GROUP
        if is_needed and (replica is None or replica.core.applied < leader.commit_index):
            return f"{name} is catching up"
    return ""


async def _fetch_leader_statuses(view: NodeView, open_channel: OpenChannel) -> Leaders:
    """Returns the status of the groups that this node follows, from their leaders."""
    leading = {replica.leader for replica in view.host.replicas.values()} - {view.me}
    addresses = [address for replica, address in view.addresses().items() if replica in leading]
    responses = await try_call_nodes(open_channel, addresses, STATUS, pb.StatusRequest())
    return leaders_in([response for response in responses if response is not None])
