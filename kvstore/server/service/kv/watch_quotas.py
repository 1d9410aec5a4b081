"""The quotas of watchers, which keep one user from taking all of a node's calls or memory."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final
from weakref import WeakValueDictionary

from kvstore.errors import ResourceExhausted
from kvstore.server.service.kv.quotas import SMALL_BYTES, FairShareBudget, SizedMessage, quota_owner
from kvstore.server.service.rpc.handlers import Context

CALL_BYTES: Final = 4 << 10
"""The request size that counts as one additional call, since a waiting request stays in memory."""


class WatchLimiter:
    """Limits the number of RPCs that are waiting for changes.

    Each user gets a fair share of the limit. If authentication is off, each connection
    does.
    """

    def __init__(self, calls_max: int, description: str) -> None:
        """Creates a limiter that admits at most `calls_max` calls at a time.

        `description` is the text after the count in error messages, such as "watches are open"
        in "100 watches are open".
        """
        self._budget = FairShareBudget(calls_max)
        self._description = description

    @contextmanager
    def waiting(self, request: SizedMessage, context: Context) -> Iterator[None]:
        """Counts an RPC against the limit during the `with` block; a large `request` counts as
        several. Raises ResourceExhausted if the caller is over its share."""
        budget, caller = self._budget, quota_owner(context)
        count = 1 + request.ByteSize() // CALL_BYTES
        if count > budget.left_for(caller):
            kind = "connection" if caller == context.peer() else "user"
            raise ResourceExhausted(
                f"{budget.bytes} {self._description} on this node; the limit is"
                f" {budget.bytes_max}, and no {kind} may have more than it leaves to others"
            )
        budget.charge(caller, count)
        try:
            yield
        finally:
            budget.release(caller, count)


class QueuedBudget:
    """A `FairShareBudget` for which callers wait: each in its own queue, and all in turn."""

    def __init__(self, bytes_max: int) -> None:
        self.budget: Final = FairShareBudget(bytes_max)
        self._queues: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._freed = asyncio.Event()

    async def reserve(self, caller: str, size: int) -> None:
        """Waits until the share of `caller` has room for `size` bytes, and reserves them."""
        async with self._queues.setdefault(caller, asyncio.Lock()):
            while not self.budget.try_reserve(caller, size):
                await self._freed.wait()

    def release(self, caller: str, size: int) -> None:
        """Releases `size` bytes of `caller`, and wakes the waiting callers."""
        self.budget.release(caller, size)
        freed, self._freed = self._freed, asyncio.Event()
        freed.set()


class UnreadMessages:
    """Limits the memory that unread `Watch` messages take, by means of two quotas.

    The first quota is for messages that are being sent. A message holds this quota only
    briefly, so other messages wait for their turn. The second quota is for messages whose
    callers have stopped reading. If such a message does not fit, its stream is ended, so
    that it cannot block other streams.
    """

    def __init__(self, bytes_max: int) -> None:
        """Splits `bytes_max` evenly between messages being sent and those of stalled callers."""
        self._sending = QueuedBudget(bytes_max // 2)
        self._stalled = FairShareBudget(bytes_max // 2)

    @asynccontextmanager
    async def sending(self, caller: str, size: int) -> AsyncIterator[None]:
        """Waits until `caller` can reserve `size` bytes for a message that is being sent, and holds
        them during the `with` block."""
        await self._sending.reserve(caller, size)
        try:
            yield
        finally:
            self._sending.release(caller, size)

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
