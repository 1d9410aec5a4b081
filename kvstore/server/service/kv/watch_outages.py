"""Ends the `Watch` streams whose partitions this node cannot reach, which would look idle.

A watch that is not current may only be catching up. So the node then reads from the partitions, and
ends the streams if that takes longer than any failover. But if some partitions respond, and the
others are down for everybody, the streams go on: no other node could do better.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from kvstore import AsyncClient
from kvstore.client.base import ensure_connected
from kvstore.client.dispatch.deadlines import set_idle_timeout
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import EMPTY_SCAN, IndexScans
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.transport.channel import STATUS
from kvstore.client.watch.watch import AsyncWatch, run_of
from kvstore.client.watch.watch_run import WatchRun
from kvstore.cluster.ids import PartitionId, group_of
from kvstore.errors import Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.server.service.rpc.handlers import Context, as_status, time_left_s

CHECK_S: Final = 0.5
FAILOVER_S_MIN: Final = 6.0
_FAILOVER_ELECTIONS: Final = 5
_STATUS_TIMEOUT_S: Final = 2.0
_UNREACHABLE: Final = (
    "this node cannot reach a watched partition: resume at another node, with the last cursor"
)


@dataclass(slots=True)
class _Group:
    """The streams that follow the same partitions through one client, and share their checks."""

    task: asyncio.Task[None]
    streams: dict[WatchRun, Context] = field(default_factory=dict)
    lost: Sequence[int] = ()
    """The partitions that did not respond at the last check."""
    is_cut_off: bool = False
    """Whether no partition responded, or another node is known to reach a lost one."""


class WatchOutages:
    """Ends `Watch` streams with UNAVAILABLE while their partitions are unreachable."""

    def __init__(self, election_s: float) -> None:
        self._failover_s = max(FAILOVER_S_MIN, _FAILOVER_ELECTIONS * election_s)
        self._groups: dict[tuple[Dispatcher, Sequence[int]], _Group] = {}

    @asynccontextmanager
    async def guarding(
        self, client: AsyncClient, watch: AsyncWatch[bytes], context: Context
    ) -> AsyncIterator[None]:
        """Ends the call `context` if `watch` is cut off during the block. Raises Unavailable if an
        outage is already known, because a proxy may send a caller back to this node."""
        run = run_of(watch)
        dispatcher, _ = await ensure_connected(client, time_left_s(context))
        keys = ScanRange(run.position.start, run.position.end)
        key = dispatcher, tuple(keys.partitions(dispatcher.partitions))
        if key not in self._groups:
            self._groups[key] = _Group(asyncio.create_task(self._guard(*key)))
        group = self._groups[key]
        if group.is_cut_off:
            await asyncio.sleep(CHECK_S)  # for callers that resume without a backoff
            raise Unavailable(_UNREACHABLE)
        group.streams[run], run.lost_partitions = context, group.lost
        try:
            yield
        finally:
            del group.streams[run]

    def close(self) -> None:
        """Stops all checks."""
        for group in self._groups.values():
            group.task.cancel()

    async def _guard(self, dispatcher: Dispatcher, partitions: Sequence[int]) -> None:
        group = self._groups[dispatcher, partitions]
        while group.streams or group.lost:
            await asyncio.sleep(CHECK_S)
            oldest = next(iter(group.streams), None)
            if group.lost or not (oldest is None or oldest.is_current):
                await self._check(group, dispatcher, partitions)
        del self._groups[dispatcher, partitions]

    async def _check(self, group: _Group, dispatcher: Dispatcher, watched: Sequence[int]) -> None:
        lost = await self._unavailable(dispatcher, watched)
        is_cut_off, is_in_minority = len(lost) == len(watched), False
        if lost and not is_cut_off:
            statuses = await _statuses(dispatcher)
            is_cut_off = any(_is_reached_by_others(dispatcher, each, statuses) for each in lost)
            # The other nodes may be dead, or doing better. So a caller should look, and may return.
            is_in_minority = 2 * len(statuses) <= len(dispatcher.cluster.nodes)
        group.lost, group.is_cut_off = lost, is_cut_off
        for run, context in list(group.streams.items()):
            if is_cut_off or is_in_minority:
                if not (run.is_current or context.unsent_bytes()):
                    context.end(as_status(Unavailable(_UNREACHABLE)))
            elif lost and run.is_resuming and run.lost_partitions != lost:
                run.close()  # the stream goes on with a new watch, which knows of the loss

    async def _unavailable(self, dispatcher: Dispatcher, partitions: Sequence[int]) -> list[int]:
        """Returns the partitions that stay unavailable. Overload and slow links do not count."""
        deadline_s = dispatcher.loop.time() + self._failover_s

        async def read(partition: int) -> None:
            page = dispatcher.query(IndexScans, PartitionId(partition), EMPTY_SCAN, deadline_s)
            set_idle_timeout(page, self._failover_s)
            await page

        results = await asyncio.gather(*map(read, partitions), return_exceptions=True)
        pairs = zip(partitions, results, strict=True)
        return [partition for partition, result in pairs if isinstance(result, Unavailable)]


async def _statuses(dispatcher: Dispatcher) -> list[admin_pb2.StatusResponse]:
    """Returns the status of each node that responds."""

    async def ask(address: str) -> admin_pb2.StatusResponse:
        connection = dispatcher.cluster.connections.to(address)
        return await connection.call(STATUS, admin_pb2.StatusRequest(), _STATUS_TIMEOUT_S)

    calls = [ask(node.address) for node in dispatcher.cluster.nodes.values()]
    results = await asyncio.gather(*calls, return_exceptions=True)
    return [each for each in results if not isinstance(each, BaseException)]


def _is_reached_by_others(
    dispatcher: Dispatcher, partition: int, statuses: Sequence[admin_pb2.StatusResponse]
) -> bool:
    """Returns whether one of `statuses` knows a leader of `partition`, or hears from a majority of
    its replicas although this node does not."""
    cluster, group = dispatcher.cluster, group_of(PartitionId(partition))
    holders = {cluster.nodes[each].node_id for each in cluster.replicas_of(partition)}
    has_majority = 2 * len(holders & {each.node_id for each in statuses}) > len(holders)
    for status in statuses:
        if any(each.group_id == group and each.leader_replica_id for each in status.replicas):
            return True
        links = [each for each in status.links if each.receiver == status.node_id]
        heard = {status.node_id, *[each.sender for each in links if each.fault != "cut"]}
        if not has_majority and 2 * len(holders & heard) > len(holders):
            return True
    return False
