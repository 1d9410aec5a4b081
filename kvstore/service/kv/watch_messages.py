"""Limits the memory of large `Watch` messages that their callers have not read yet."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from weakref import WeakValueDictionary

from kvstore.errors import ResourceExhausted
from kvstore.service.kv.quotas import SMALL_BYTES, FairShareBudget


class UnreadMessages:
    """Limits the memory of unread `Watch` messages with two quotas: one for messages that are being
    sent, and one for those of callers that stopped reading.

    A message waits for the first quota, which each message holds only briefly. A stream that does
    not fit into the second quota is ended, so that it cannot block other streams.
    """

    def __init__(self, bytes_max: int) -> None:
        """Each quota gets half of `bytes_max`."""
        self._sending = FairShareBudget(bytes_max // 2)
        self._stalled = FairShareBudget(bytes_max // 2)
        self._queues: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._freed = asyncio.Event()

    @asynccontextmanager
    async def sending(self, caller: str, size: int) -> AsyncIterator[None]:
        """Waits until `caller` can reserve `size` bytes for a message that is being sent, and holds
        them during the `with` block."""
        async with self._queues.setdefault(caller, asyncio.Lock()):
            while not self._sending.try_reserve(caller, size):
                await self._freed.wait()
        try:
            yield
        finally:
            self._sending.release(caller, size)
            freed, self._freed = self._freed, asyncio.Event()
            freed.set()

    @contextmanager
    def stalled(self, caller: str, size: int) -> Iterator[None]:
        """Reserves `size` bytes during the `with` block, for a message that `caller` has stopped
        reading. Raises ResourceExhausted if the quota is used up."""
        if size <= SMALL_BYTES:
            yield
            return
        if not self._stalled.try_reserve(caller, size):
            raise ResourceExhausted(
                f"this stream is not being read, and the node already keeps {self._stalled.bytes}"
                " bytes for such streams: resume with the last cursor"
            )
        try:
            yield
        finally:
            self._stalled.release(caller, size)
