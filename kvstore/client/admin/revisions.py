"""Raises the revisions of all partitions, so that fencing tokens keep growing after a restore."""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.client.admin.leaders import AdminCall
from kvstore.client.async_reader import AsyncReader
from kvstore.client.outcomes import gather_outcomes
from kvstore.client.transport.retry import AttemptFailure
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.revisions import revision_floor
from kvstore.errors import InvalidArgument, PermissionDenied
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method

RAISE_REVISIONS: Final = Method(pb.RaiseRevisionsRequest, pb.RaiseRevisionsResponse)


async def jump_revisions(
    client: AsyncReader[bytes],
    highest: int,
    warn: Callable[[str], None],
    *,
    refuse_older_tokens: bool,
) -> None:
    """Raises the revisions above all that a cluster with revisions up to `highest` can have issued.

    Fencing tokens are revisions, so they keep growing for programs that come from that cluster.
    With `refuse_older_tokens`, partitions also reject their old tokens. Only warns if the cluster
    refuses, for lack of a permission or an upgrade.
    """
    floor = revision_floor(highest, time.time_ns() // 1000)
    try:
        await raise_revisions(client, floor)
    except (InvalidArgument, PermissionDenied) as problem:
        warn(f"revisions and fencing tokens start again, so stop all old lock holders: {problem}")
        return
    # Only now that all new tokens are above the floor may a partition refuse lower ones.
    if refuse_older_tokens:
        rights = await client._own_rights()
        try:
            if not (rights.is_admin or rights.writes.has_all_keys):
                raise PermissionDenied(
                    "only an admin, or a user who may write all keys, may have older tokens refused"
                )
            await raise_revisions(client, floor, refuse_older_tokens=True)
        except PermissionDenied as problem:
            warn(f"a partition accepts old fences until a new holder writes to it: {problem}")


async def raise_revisions(
    client: AsyncReader[bytes], floor: int, *, refuse_older_tokens: bool = False
) -> None:
    """Raises the revision of every partition above `floor`. Safe to repeat.

    With `refuse_older_tokens`, writes with a fencing token below `floor` raise Fenced from now on.
    Raises PermissionDenied.
    """

    async def newest_map() -> ClusterMap:
        return (await client._core.begin_with_fresh_map(None))[0].cluster.map

    # Restores and mirrors raise revisions only if they may, which is no forbidden attempt.
    rights = await client._own_rights()
    if not (rights.is_admin or (rights.reads.has_all_keys and not rights.writes.is_empty)):
        raise PermissionDenied(
            "only an admin, or a user who may read all keys and write some, may raise revisions"
        )
    dispatcher, deadline_s = await client._core.begin_with_fresh_map(None)
    request = pb.RaiseRevisionsRequest(floor=floor, refuse_older_tokens=refuse_older_tokens)
    await _RaiseRevisionsCall(dispatcher.cluster.connections, newest_map, deadline_s).run(request)


class _RaiseRevisionsCall(AdminCall):
    """One admin call that raises revisions, sent to all nodes until every leader has responded."""

    async def run(self, request: pb.RaiseRevisionsRequest) -> None:
        await self._retry_until_response(partial(self._call_all_nodes, request, set()))

    async def _call_all_nodes(
        self, request: pb.RaiseRevisionsRequest, raised: set[int], cluster_map: ClusterMap
    ) -> bool | None:
        """Asks all nodes to raise the revisions of the partitions that they lead.

        Adds the finished partitions to `raised`. Returns True if all are finished, or None to
        retry.
        """
        # Use half the time, so that if a leader hangs, the rest is left to ask the new leader.
        timeout_s = self._left_s() / 2
        calls = [
            asyncio.ensure_future(self._call_node(node, RAISE_REVISIONS, request, timeout_s))
            for node in cluster_map.nodes
        ]
        try:
            for call in asyncio.as_completed(calls):
                if (response := await call) is not None:
                    raised.update(response.partition_ids)
                    self._may_have_applied |= bool(raised)
                if len(raised) == len(cluster_map.partitions):
                    return True
        finally:
            for each in calls:
                each.cancel()
            await gather_outcomes(calls)
        missing = min(set(range(len(cluster_map.partitions))) - raised)
        self._record_failure(
            AttemptFailure(f"no leader of partition {missing} has raised its revision")
        )
        return None
