"""Takes a snapshot of the whole cluster: check, pause, open, resume (docs/snapshots.md).

Each step begins only after all nodes have completed the previous one. If any node fails, the client
closes everything and tries again under a new id.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.levels import require_versioned_rules
from kvstore.client.scan.range_ops import all_or_first_error
from kvstore.client.snapshot.views import SnapshotViews
from kvstore.client.transport.retry import AttemptFailure, RetryVerdict, backoff_s, classify_error
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.map import NodeInfo
from kvstore.errors import ResourceExhausted
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import CallFailed

STEP_S_MAX: Final = 2.0
"""The timeout of one step. Nodes resume writes sooner than this, whatever the client does."""


class _AttemptFailed(Exception):
    def __init__(self, failure: AttemptFailure) -> None:
        super().__init__(failure.detail)
        self.failure = failure


async def take_snapshot(
    core: ClientCore, timeout_s: float | None, extra_wait_s: float = 0.0
) -> SnapshotViews:
    """Takes a snapshot of the cluster, and returns a handle for reading it. The caller closes it.

    Nodes enforce a delay between snapshots. Up to `extra_wait_s` of that delay does not count
    against `timeout_s`. Raises Unavailable, ResourceExhausted and PermissionDenied.
    """
    dispatcher, deadline_s = await core.begin(timeout_s)
    await require_versioned_rules(dispatcher, deadline_s, "a snapshot")
    loop, failures = dispatcher.loop, 0
    failure: AttemptFailure | None = None
    while True:
        views = SnapshotViews(dispatcher, core.random)
        try:
            wait_s = await _check_leaders(views, deadline_s)
            extension_s = min(wait_s, extra_wait_s)
            deadline_s, extra_wait_s = deadline_s + extension_s, extra_wait_s - extension_s
            await _wait_for_turn(wait_s, deadline_s)
            await _pause_and_open(views, deadline_s)
        except _AttemptFailed as problem:
            failures += 1
            # Keep the previous failure, which says more than a timeout at the deadline.
            if failure is None or problem.failure.verdict is not RetryVerdict.UNKNOWN:
                failure = problem.failure
        else:
            views.keep_alive()
            return views
        dispatcher._check_open()
        delay_s = backoff_s(failures, core.random)
        if failure.is_final or loop.time() + delay_s >= deadline_s:
            raise failure.error()
        dispatcher.refresher.request()
        await asyncio.sleep(delay_s)


async def _check_leaders(views: SnapshotViews, deadline_s: float) -> float:
    """Asks all leaders how long the client must wait before it may pause their writes.

    Returns the longest wait. Even if one node fails, this function awaits the responses of
    all the others, because any of them may report a leader change.
    """
    checks = [_check_node(views, node, deadline_s) for node in views.partitions]
    waits_s: list[float] = []
    for outcome in await asyncio.gather(*checks, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        waits_s.append(outcome)
    return max(waits_s)


async def _check_node(views: SnapshotViews, node: NodeInfo, deadline_s: float) -> float:
    dispatcher, partitions = views.dispatcher, views.partitions[node]
    try:
        response = await _send(views, node, pb.SNAPSHOT_STEP_CHECK, deadline_s)
    except _AttemptFailed as problem:
        if problem.failure.verdict in (RetryVerdict.AGAIN, RetryVerdict.UNKNOWN):
            for partition in partitions:
                dispatcher.routing.avoid_replica(partition, node.replica)
        raise
    leaders = dict(zip(partitions, map(ReplicaId, response.leaders), strict=True))
    for partition, leader in leaders.items():
        if leader != node.replica:
            dispatcher.routing.avoid_replica(partition, node.replica)
    dispatcher.learn_leaders(leaders)
    if response.problem:
        raise _AttemptFailed(AttemptFailure(f"{node.node_id} ({node.address}): {response.problem}"))
    return response.wait_ms / 1000


async def _wait_for_turn(wait_s: float, deadline_s: float) -> None:
    if wait_s and asyncio.get_running_loop().time() + wait_s >= deadline_s:
        raise ResourceExhausted(
            f"snapshots have used up their share of time, and the next is due in {wait_s:g} s: "
            "try again then, or allow a longer timeout"
        )
    await asyncio.sleep(wait_s)


async def _pause_and_open(views: SnapshotViews, deadline_s: float) -> None:
    try:
        paused = await _on_all_nodes(views, pb.SNAPSHOT_STEP_PAUSE, deadline_s, {})
        tickets = {node: response.ticket for node, response in paused.items()}
        opened = await _on_all_nodes(views, pb.SNAPSHOT_STEP_OPEN, deadline_s, tickets)
        await _on_all_nodes(views, pb.SNAPSHOT_STEP_RESUME, deadline_s, tickets)
    except (Exception, asyncio.CancelledError):
        await views.close()
        raise
    for node, response in opened.items():
        partitions = views.partitions[node]
        views.revisions.update(zip(partitions, response.revisions, strict=True))
        views.clocks_ms.update(zip(partitions, response.clocks_ms, strict=True))
        # Later session reads must see nothing older than the snapshot.
        for partition, index in zip(partitions, response.indexes, strict=True):
            views.dispatcher.routing.raise_floor(partition, index)


async def _on_all_nodes(
    views: SnapshotViews, step: pb.SnapshotStep, deadline_s: float, tickets: Mapping[NodeInfo, int]
) -> dict[NodeInfo, pb.SnapshotResponse]:
    """Performs `step` on all nodes concurrently, and returns their responses.

    Raises the first error without waiting for the other nodes, because the cluster's writes
    may be paused in the meantime.
    """
    nodes = views.partitions
    sent = (_send(views, node, step, deadline_s, tickets.get(node, 0)) for node in nodes)
    return dict(zip(nodes, await all_or_first_error(sent), strict=True))


async def _send(
    views: SnapshotViews, node: NodeInfo, step: pb.SnapshotStep, deadline_s: float, ticket: int = 0
) -> pb.SnapshotResponse:
    timeout_s = min(STEP_S_MAX, max(0.001, deadline_s - views.dispatcher.loop.time()))
    try:
        return await views.send(node, step, timeout_s, ticket)
    except CallFailed as problem:
        raise _AttemptFailed(classify_error(problem, f"{node.node_id} ({node.address})")) from None
