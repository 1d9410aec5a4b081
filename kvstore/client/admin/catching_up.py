"""Decides whether replicas have caught up, so that a rolling restart may stop the next node.

A replica has caught up once it has applied every entry that its leader had committed at an earlier
moment. Later writes do not count. A node judges itself by the same rule
(server/service/catch_up.py).

`local start` waits only for what was committed when it began, because a lag of zero may never occur
under load.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

from kvstore.client.admin.health import describe_groups, describe_survival
from kvstore.client.admin.status import (
    ClusterStatus,
    GroupStatus,
    NodeStatus,
    expected_replicas,
    outdated_warnings,
    partitions_below,
    quorums_of,
)
from kvstore.cluster.ids import GroupId, NodeId
from kvstore.cluster.survival import Quorum, tolerated_failures
from kvstore.errors import Unavailable

INTERVAL_S: Final = 1.0
"""The time between two statuses. A replica has this long to apply what was committed."""
STARTUP_S_MAX: Final = 5.0
"""A node measures its free disk space within this time of its start, unless that fails."""
SILENT_S_MAX: Final = 5.0
"""A node counts as cut off once the other nodes have received nothing from it for this long."""


async def wait_caught_up(
    status: Callable[[], Awaitable[ClusterStatus]], report: Callable[[str], None]
) -> ClusterStatus:
    """Polls `status` until all replicas have caught up, and returns the last status.

    Calls `report` whenever the reason for waiting changes.
    """
    before: ClusterStatus | None = None
    reported = ""
    while True:
        try:
            now = await status()
        except Unavailable as problem:
            before, reason = None, str(problem)
        else:
            reason = lag_reason(before or now, now)
            if not reason:
                return now
            if before is None and now.is_healthy:
                reason = reported  # followers of a busy leader always lag within one status
            before = now if now.is_healthy else None
        if reason != reported:
            report(reported := reason)
        await asyncio.sleep(INTERVAL_S)


def lag_reason(before: ClusterStatus, now: ClusterStatus) -> str:
    """Returns why it is not yet safe to stop a node, or "" if it is safe.

    `before` and `now` are an earlier and the current status of the cluster. It is safe once
    all nodes accept writes, can vote, and have applied every entry that `before` shows as
    committed, and once all partitions have their replicas.
    """
    if outdated := outdated_warnings(now):
        return outdated[0]
    if reasons := [reason for node in now.nodes if (reason := node_reason(now, node))]:
        return "; ".join(reasons)
    if not now.is_healthy:
        return "a partition has no leader"
    groups = (now.meta, *now.partitions)
    behind = Counter(
        node
        for earlier, group in zip((before.meta, *before.partitions), groups, strict=True)
        for node in group.replicas
        if _unapplied(group, node, earlier.commit_index or 0)
    )
    if behind:
        return "; ".join(f"{node} is behind in {_groups(behind[node])}" for node in sorted(behind))
    return _voters_reason(now)


def _voters_reason(now: ClusterStatus) -> str:
    """Returns why the groups do not have the voters that they should have; "" if they do."""
    groups, replicas = (now.meta, *now.partitions), expected_replicas(now)
    if short := [each.group for each in partitions_below(now, replicas)]:
        blocked = f": {now.shape.waiting}" if now.shape and now.shape.waiting else ""
        return f"replicas are missing in {describe_groups(short)}{blocked}"
    if changing := sum(bool(group.pending_voters) for group in groups):
        return f"the voters are changing in {_groups(changing)}"
    survival = now.survival
    if tolerated_failures(replicas) > 0 and (survival.unavailable or survival.critical_nodes):
        return f"the cluster {describe_survival(now)}"
    return ""


def caught_up_quorums(before: ClusterStatus, now: ClusterStatus) -> dict[GroupId, Quorum]:
    """Returns the quorums of the status `now`, in which a voter is ready only if it has applied
    every entry that the earlier status `before` shows as committed."""
    unable = {node.node_id for node in now.nodes if node_reason(now, node)}
    committed = {each.group: each.commit_index for each in (before.meta, *before.partitions)}
    quorums = quorums_of(now)
    for group in (now.meta, *now.partitions):
        quorum, index = quorums[group.group], committed.get(group.group) or group.commit_index or 0
        voters = frozenset().union(*quorum.voter_sets)
        behind = {node for node in voters if node in unable or _unapplied(group, node, index)}
        quorums[group.group] = replace(quorum, ready=quorum.ready - behind)
    return quorums


def entries_behind(status: ClusterStatus, node_id: str, targets: dict[int, int]) -> int:
    """Returns how many log entries a node must still apply to catch up, summed over its groups.

    Each group's target is its commit index at the first call. `targets` stores those indexes by
    group: pass the same dict, initially empty, throughout one wait. A group without a leader counts
    as one entry, because its commit index is unknown.
    """
    behind = 0
    for group in (status.meta, *status.partitions):
        if node_id not in group.replicas:
            continue
        if group.leader is None or group.commit_index is None:
            behind += 1
        else:
            target = targets.setdefault(group.group, group.commit_index)
            behind += _unapplied(group, NodeId(node_id), target)
    return behind


def _unapplied(group: GroupStatus, node_id: NodeId, commit_index: int) -> int:
    """Returns how many entries up to `commit_index` the node has not reported as applied."""
    return max(0, commit_index - (group.applied or {}).get(node_id, 0))


def node_reason(status: ClusterStatus, node: NodeStatus) -> str:
    """Returns why `node` cannot count toward a majority for writes; "" if it can."""
    name = node.node_id
    shape = status.shape.nodes.get(name) if status.shape else None
    if node.is_rejoining:
        return f"{name} is rejoining"
    if not node.is_reachable:
        is_drained = shape is not None and shape.is_draining and not shape.partitions
        advice = f", which is drained (kvstore node remove {name})" if is_drained else ""
        return f"no response from {name}{advice}"
    if node.short_of_space:
        return f"{name} is short of disk space"
    uptime_s = node.uptime_s or 0.0
    if not node.free_bytes and uptime_s < STARTUP_S_MAX:
        return f"{name} is starting"
    # Contact from before a restart does not count.
    if shape is not None and shape.silent_s > min(SILENT_S_MAX, uptime_s):
        return f"no messages from {name} reach the other nodes"
    return ""


def _groups(count: int) -> str:
    return "1 Raft group" if count == 1 else f"{count} Raft groups"
