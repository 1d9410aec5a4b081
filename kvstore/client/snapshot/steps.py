"""The steps of one attempt at a cluster snapshot: check, pause, open, resume
(docs/internals/protocols.md).

Each step begins only after all nodes have completed the previous one. The functions raise
AttemptFailed, after which the next attempt needs a new snapshot id.
"""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

from kvstore.client.outcomes import gather_all
from kvstore.client.scan.range_ops import all_or_first_error
from kvstore.client.snapshot.views import SnapshotViews
from kvstore.client.transport.retry import AttemptFailure, RetryVerdict, classify_error
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.map import NodeInfo
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import CallFailed

STEP_S_MAX: Final = 2.0
"""The timeout of one step. Nodes limit their pause of writes, whatever the caller does."""
_SLOW_CHECK_S: Final = 0.1
"""A check has no effect, so it is given up early for another leader."""


class AttemptFailed(Exception):
    """An attempt to take a snapshot has failed, and has left nothing open."""

    def __init__(self, failure: AttemptFailure) -> None:
        super().__init__(failure.detail)
        self.failure = failure


async def check_leaders(views: SnapshotViews, deadline_s: float) -> float:
    """Asks all leaders how long the user must wait before their writes may be paused.

    Returns the longest wait. Even if one node fails, this function awaits the responses of
    all the others, because any of them may report a leader change.
    """
    checks = [_check_node(views, node, deadline_s) for node in views.partitions]
    return max(await gather_all(checks))


async def _check_node(views: SnapshotViews, node: NodeInfo, deadline_s: float) -> float:
    dispatcher, partitions = views.dispatcher, views.partitions[node]
    check = asyncio.ensure_future(_send(views, node, pb.SNAPSHOT_STEP_CHECK, deadline_s))
    try:
        if await is_replaced(views, node, check, _SLOW_CHECK_S):
            detail = f"{node.node_id} ({node.address}) does not respond, and another node leads"
            raise AttemptFailed(AttemptFailure(detail))
        response = await check
    except AttemptFailed as problem:
        if problem.failure.verdict in (RetryVerdict.AGAIN, RetryVerdict.UNKNOWN):
            for partition in partitions:
                dispatcher.cluster.avoid_replica(partition, node.replica)
        raise
    finally:
        check.cancel()
    leaders = dict(zip(partitions, map(ReplicaId, response.leaders), strict=True))
    for partition, leader in leaders.items():
        if leader != node.replica:
            dispatcher.cluster.avoid_replica(partition, node.replica)
    dispatcher.learn_leaders(leaders)
    if response.problem:
        raise AttemptFailed(AttemptFailure(f"{node.node_id} ({node.address}): {response.problem}"))
    return response.wait_ms / 1000


async def is_replaced(
    views: SnapshotViews, node: NodeInfo, call: asyncio.Future[Any], after_s: float
) -> bool:
    """Waits `after_s` for `call` to `node`, and then asks the other replicas of its partitions.

    Returns whether one of them names another leader before `call` ends.
    """
    if (await asyncio.wait([call], timeout=after_s))[0]:
        return False
    cluster, partitions = views.dispatcher.cluster, views.partitions.get(node, ())
    refresh = views.dispatcher.cluster.request_map(node.address, cluster.addresses_of(partitions))
    await asyncio.wait([call, refresh], return_when=asyncio.FIRST_COMPLETED)
    leaders = {cluster.leader_of(each) for each in partitions}
    return not call.done() and bool(leaders - {None, node.replica})


async def pause_and_open(views: SnapshotViews, deadline_s: float) -> None:
    """Pauses writes, opens the views and resumes writes. Closes the snapshot if that fails."""
    pause_ids = dict.fromkeys(views.partitions, 0)
    try:
        paused = await _on_nodes(views, pb.SNAPSHOT_STEP_PAUSE, deadline_s, pause_ids)
        pause_ids = {node: response.ticket for node, response in paused.items()}
        unopened = {node: pause_ids[node] for node, each in paused.items() if not each.indexes}
        opened = paused | await _on_nodes(views, pb.SNAPSHOT_STEP_OPEN, deadline_s, unopened)
        await _on_nodes(views, pb.SNAPSHOT_STEP_RESUME, deadline_s, pause_ids)
    except Exception, asyncio.CancelledError:
        await views.close()
        raise
    for node, response in opened.items():
        views.record_opened(views.partitions[node], response)


async def _on_nodes(
    views: SnapshotViews,
    step: pb.SnapshotStep,
    deadline_s: float,
    pause_ids: Mapping[NodeInfo, int],
) -> dict[NodeInfo, pb.SnapshotResponse]:
    """Performs `step` on the nodes of `pause_ids` concurrently, and returns their responses.

    Raises the first error without waiting for the other nodes, because the cluster's writes
    may be paused in the meantime.
    """
    sent = (_send(views, node, step, deadline_s, pause_id) for node, pause_id in pause_ids.items())
    return dict(zip(pause_ids, await all_or_first_error(sent), strict=True))


async def _send(
    views: SnapshotViews,
    node: NodeInfo,
    step: pb.SnapshotStep,
    deadline_s: float,
    pause_id: int = 0,
) -> pb.SnapshotResponse:
    timeout_s = min(STEP_S_MAX, max(0.001, deadline_s - views.dispatcher.loop.time()))
    try:
        return await views.send(node, step, timeout_s, pause_id)
    except CallFailed as problem:
        raise AttemptFailed(classify_error(problem, f"{node.node_id} ({node.address})")) from None
