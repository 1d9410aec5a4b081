"""Takes a cluster snapshot on behalf of a client, which may be far away.

The node runs the steps with the client library, as the caller's user. So the leaders apply that
user's permissions and limits, and the client reads the views as if it had opened them itself.
"""

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Container
from typing import Final

from kvstore import AsyncClient
from kvstore.client.snapshot.coordinator import NODE_WAIT_S_MAX
from kvstore.client.snapshot.steps import STEP_S_MAX, AttemptFailed, check_leaders, pause_and_open
from kvstore.client.snapshot.views import SNAPSHOT, SnapshotViews
from kvstore.client.transport.retry import backoff_s
from kvstore.errors import ResourceExhausted
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.replica.reads.cluster_snapshots import SNAPSHOTS_MAX

ATTEMPTS_MAX: Final = 3
"""Enough to learn of new leaders. After that the client asks another node, in case this one is cut
off."""


class SnapshotCoordinator:
    """Serves the steps of `KV.Snapshot` that call other nodes."""

    def __init__(self, caller_client: Callable[[], AsyncClient]) -> None:
        self._caller_client = caller_client
        self._calls = Counter[str]()

    async def take(self, user: str, timeout_s: float, *, has_waited: bool) -> pb.SnapshotResponse:
        """Takes a snapshot for `user`, or says how long to wait for the next one.

        Raises Unavailable, ResourceExhausted and PermissionDenied.
        """
        if self._calls[user] >= SNAPSHOTS_MAX:
            raise ResourceExhausted(
                f"this node is taking {SNAPSHOTS_MAX} snapshots for one user, which is the limit"
            )
        self._calls[user] += 1
        try:
            return await self._take(timeout_s, has_waited)
        finally:
            self._calls -= Counter([user])

    async def forward_close(
        self, snapshot_id: int, replicas: Container[int], timeout_s: float
    ) -> None:
        """Closes the caller's snapshot on the nodes with these replica ids, if they respond."""
        core = self._caller_client()._core
        dispatcher, _ = await core.begin(timeout_s)
        nodes = [each for each in dispatcher.cluster.map.nodes if each.replica in replicas]
        request = pb.SnapshotRequest(step=pb.SNAPSHOT_STEP_CLOSE, snapshot_id=snapshot_id)
        calls = [
            dispatcher.cluster.connections.to(each.address).call(SNAPSHOT, request, timeout_s)
            for each in nodes
        ]
        await asyncio.gather(*calls, return_exceptions=True)

    async def _take(self, timeout_s: float, has_waited: bool) -> pb.SnapshotResponse:
        core = self._caller_client()._core
        dispatcher, deadline_s = await core.begin(timeout_s)
        # Once a step has timed out, another node is more likely to succeed.
        failures, retry_until_s = 0, min(deadline_s, dispatcher.loop.time() + STEP_S_MAX)
        while True:
            try:
                views = SnapshotViews(dispatcher, core.random)
                return await _attempt(views, deadline_s, has_waited)
            except AttemptFailed as problem:
                failure, failures = problem.failure, failures + 1
            dispatcher.cluster.request_map()
            delay_s = backoff_s(failures, core.random)
            is_late = dispatcher.loop.time() + delay_s >= retry_until_s
            if failure.is_final or is_late or failures >= ATTEMPTS_MAX:
                raise type(failure.error())(failure.detail)
            await asyncio.sleep(delay_s)


async def _attempt(
    views: SnapshotViews, deadline_s: float, has_waited: bool
) -> pb.SnapshotResponse:
    """Runs the steps once. Raises AttemptFailed."""
    wait_s = await check_leaders(views, deadline_s)
    # A caller that has waited goes ahead, or more frequent callers would starve it. The leaders
    # still refuse a pause that is much too early.
    if wait_s and not has_waited:
        if wait_s > min(NODE_WAIT_S_MAX, (deadline_s - views.dispatcher.loop.time()) / 2):
            return pb.SnapshotResponse(wait_ms=math.ceil(wait_s * 1000))
        await asyncio.sleep(wait_s)
    await pause_and_open(views, deadline_s)
    return pb.SnapshotResponse(
        snapshot_id=views.snapshot_id,
        leaders=[node.replica for node in views.nodes.values()],
        indexes=[views.indexes[partition] for partition in views.nodes],
        revisions=[views.revisions[partition] for partition in views.nodes],
        clocks_ms=[views.clocks_ms[partition] for partition in views.nodes],
    )
