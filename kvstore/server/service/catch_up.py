"""Determines whether a node has caught up, so that a rolling restart may stop the next node.

A node that knows the leaders of its groups may still lack log entries, or may not be a voter
yet. A follower cannot tell whether it lacks entries, because the leader caps the commit index
that it sends at the follower's match index. The node therefore asks the leaders for their
status.

A group that has lost its majority has nothing to catch up with, and does not count while the node
has a partition that works. Otherwise an outage of some partitions would take every node out of
its load balancer.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable
from typing import Final

import structlog

from kvstore.client.admin.status_fetch import Leaders, leaders_in, pending_voters, voters_by_map
from kvstore.client.transport.channel import STATUS, OpenChannel, try_call_nodes
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId, group_of, partition_of
from kvstore.cluster.partition.map import ClusterMap
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.server.service.node_context import NodeContext

STARTING: Final = "starting"
INTERVAL_S: Final = 0.5
"""The time between checks. A node has this long to apply what the leaders reported as committed."""
_NO_LEADER: Final = "a partition has no leader"

_log: Final = structlog.get_logger("kvstore.node")


async def watch_catch_up(
    this_node: NodeContext, open_channel: OpenChannel, report: Callable[[str], None]
) -> None:
    """Calls `report` with each new reason why the node has not caught up, or "" once it has.

    Runs until it is cancelled. A node that has caught up sends no requests until one of its
    partitions loses or regains its leader.
    """
    reason, checked_leaderless, logged_absent = STARTING, set[GroupId](), ""
    while True:
        cluster_map = this_node.host.meta.map
        if cluster_map is not None and cluster_map.replica(this_node.me) is not None:
            leaderless = _leaderless_partitions(this_node, cluster_map)
            if reason or leaderless != checked_leaderless:
                before, checked_leaderless = reason, leaderless
                reason, absent = await _check(this_node, cluster_map, leaderless, open_channel)
                if absent and absent != logged_absent:
                    _log.warning("partitions have no majority: start their nodes", nodes=absent)
                logged_absent = absent
                if reason != before:
                    report(reason)
        await asyncio.sleep(INTERVAL_S)


async def _check(
    this_node: NodeContext,
    cluster_map: ClusterMap,
    leaderless: set[GroupId],
    open_channel: OpenChannel,
) -> tuple[str, str]:
    """Returns why the node has not caught up, and the names of the absent nodes that cost its
    groups their majority. Either may be empty."""
    groups = _own_groups(this_node, cluster_map)
    known = {group: replica.leader for group, replica in this_node.host.replicas.items()}
    voters = {group: voters_by_map(cluster_map, group) for group in groups if not known.get(group)}
    asked = {leader for leader in known.values() if leader}.union(*voters.values())
    responses = await _fetch_statuses(this_node, asked - {this_node.me}, open_channel)
    present = {this_node.me, *(ReplicaId(response.replica_id) for response in responses)}
    lost = {
        group
        for group, members in voters.items()
        if 2 * len(present.intersection(members)) <= len(members)
    }
    missing = {voter for group in lost for voter in voters[group]} - present
    absent = ",".join(node.node_id for node in cluster_map.nodes if node.replica in missing)
    if lost and not this_node.leaders():
        return f"no majority: no response from {absent}", absent
    if leaderless - lost:
        return _NO_LEADER, absent
    leaders = leaders_in(responses)
    if lag_reason(this_node, leaders, lost):
        await asyncio.sleep(INTERVAL_S)
    return lag_reason(this_node, leaders, lost), absent


def outage_reason(this_node: NodeContext) -> str:
    """Returns why the node cannot serve requests (it is starting, or a partition has no leader); ""
    if it can."""
    if this_node.is_serving():
        return ""
    return _NO_LEADER if this_node.partitions else STARTING


def lag_reason(this_node: NodeContext, leaders: Leaders, lost: Collection[GroupId] = ()) -> str:
    """Returns why this node has not caught up yet, or "" if it has.

    The message names a Raft group in which the node lacks entries or is not yet a voter.
    `leaders` holds the status of each group, as reported by the group's leader. The groups in
    `lost` are ignored.
    """
    cluster_map = this_node.host.meta.map
    if cluster_map is None:
        return STARTING
    for group in _own_groups(this_node, cluster_map):
        replica = this_node.host.replicas.get(group)
        if group in lost or (replica is not None and replica.is_leader):
            continue
        name = "the meta group" if group == META_GROUP else f"partition {partition_of(group)}"
        if group not in leaders:
            if group == META_GROUP or this_node.me in voters_by_map(cluster_map, group):
                return f"the leader of {name} does not respond"
            continue
        _, leader = leaders[group]
        if this_node.me in pending_voters(cluster_map, group, leader):
            return f"{name} has not made this node a voter yet"
        # A partition that is still moving here does not depend on this node.
        is_needed = this_node.me in leader.voter_ids or group == META_GROUP
        if is_needed and (replica is None or replica.core.applied < leader.commit_index):
            return f"{name} is catching up"
    return ""


def _own_groups(this_node: NodeContext, cluster_map: ClusterMap) -> list[GroupId]:
    return [META_GROUP, *map(group_of, cluster_map.partitions_of(this_node.me))]


def _leaderless_partitions(this_node: NodeContext, cluster_map: ClusterMap) -> set[GroupId]:
    """Returns the groups of this node's partitions that have no known leader and are not moving."""
    led = this_node.leaders()
    return {
        group_of(partition)
        for partition in cluster_map.partitions_of(this_node.me)
        if partition not in led and not cluster_map.partitions[partition].is_moving
    }


async def _fetch_statuses(
    this_node: NodeContext, replicas: Iterable[ReplicaId], open_channel: OpenChannel
) -> list[pb.StatusResponse]:
    """Returns the statuses of the nodes among `replicas` that respond."""
    known = this_node.addresses()
    addresses = [known[replica] for replica in replicas if replica in known]
    responses = await try_call_nodes(open_channel, addresses, STATUS, pb.StatusRequest())
    return [response for response in responses if response is not None]
