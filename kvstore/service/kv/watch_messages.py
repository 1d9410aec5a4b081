"""Limits the memory of large `Watch` messages that their callers have not read yet."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from weakref import WeakValueDictionary

from kvstore.errors import ResourceExhausted
from kvstore.service.kv.quotas import SMALL_BYTES, FairShareBudget


class UnreadMessages:
    """Limits the memory that unread `Watch` messages take, by means of two quotas.

    The first quota is for messages that are being sent. A message holds this quota only
    briefly, so other messages wait for their turn. The second quota is for messages whose
    callers have stopped reading. If such a message does not fit, its stream is ended, so
    that it cannot block other streams.
    """

    def __init__(self, bytes_max: int) -> None:
        """Splits `bytes_max` evenly between messages being sent and those of stalled callers."""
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
        """Reserves `size` bytes during the `with` block, for a message that cannot be sent.

        The message is stuck because `caller` has stopped reading its stream. Raises
        ResourceExhausted if the quota for such messages is used up.
        """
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
