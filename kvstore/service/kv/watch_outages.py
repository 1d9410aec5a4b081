"""Ends the `Watch` streams whose partitions this node cannot reach, which would look idle.

A watch that is not current may only be catching up. So the node then reads from the partitions, and
ends the streams if that takes longer than any failover.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from kvstore.client import AsyncClient
from kvstore.client.base import ensure_connected
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import IndexScans
from kvstore.client.dispatch.tokens import EMPTY_SCAN
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.watch.watch import AsyncWatch, run_of
from kvstore.client.watch.watch_run import WatchRun
from kvstore.cluster.ids import PartitionId
from kvstore.errors import Unavailable
from kvstore.service.rpc.handlers import Context, as_status, time_left_s

CHECK_S: Final = 0.5
FAILOVER_S_MIN: Final = 6.0
_FAILOVER_ELECTIONS: Final = 5
_UNREACHABLE: Final = (
    "this node cannot reach a watched partition: resume at another node, with the last cursor"
)


@dataclass(slots=True)
class _Group:
    """The streams that follow the same partitions through one client, and share their checks."""

    task: asyncio.Task[None]
    streams: dict[WatchRun, Context] = field(default_factory=dict)
    is_cut_off: bool = False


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
        group.streams[run] = context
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
        while group.streams or group.is_cut_off:
            await asyncio.sleep(CHECK_S)
            oldest = next(iter(group.streams), None)
            if not group.is_cut_off and (oldest is None or oldest.is_current):
                continue
            group.is_cut_off = await self._is_cut_off(dispatcher, partitions)
            for run, context in list(group.streams.items()) if group.is_cut_off else ():
                if not (run.is_current or context.unsent_bytes()):
                    context.end(as_status(Unavailable(_UNREACHABLE)))
        del self._groups[dispatcher, partitions]

    async def _is_cut_off(self, dispatcher: Dispatcher, partitions: Sequence[int]) -> bool:
        """Returns whether a partition stays unavailable. Overload and slow links do not count."""
        deadline_s = dispatcher.loop.time() + self._failover_s

        async def read(partition: int) -> None:
            page = dispatcher.query(IndexScans, PartitionId(partition), EMPTY_SCAN, deadline_s)
            dispatcher.set_idle_timeout(page, self._failover_s)
            await page

        results = await asyncio.gather(*map(read, partitions), return_exceptions=True)
        return any(isinstance(each, Unavailable) for each in results)
