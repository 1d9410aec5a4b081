"""Per-key queues, so that conflicting transactions of one client take turns.

A transaction's first attempt normally does not queue. After a conflict, the transaction queues for
its keys, and so do later transactions that begin with one of these keys. Otherwise many callers
would keep aborting each other, and some would starve.

The queues are only an optimization; correctness does not depend on them, and other clients do not
take part. A transaction stops waiting if its queue has not moved for STALL_TIMEOUT_S, because the
head of the queue may itself be waiting for a nested transaction that is queued behind it.
"""

from __future__ import annotations

import asyncio
from asyncio import Future
from collections import deque
from collections.abc import Iterable
from typing import Final

STALL_TIMEOUT_S: Final = 1.0


class KeyQueues(dict[bytes, deque["KeyQueueTurn"]]):
    """A client's queue of transactions for each key. Only the first in a queue may proceed."""


class KeyQueueTurn:
    """One transaction's place in the per-key queues in which a client's transactions take turns."""

    __slots__ = ("_keys", "_moved", "_queues")

    def __init__(self, queues: KeyQueues) -> None:
        self._queues = queues
        self._keys: dict[bytes, None] = {}
        """The keys that the transaction is queued for.

        Ordered, to keep simulations deterministic.
        """
        self._moved: Future[None] | None = None
        """Completes when this transaction reaches the head of a queue. None unless waiting."""

    def __bool__(self) -> bool:
        """Returns whether this transaction is first in all its queues."""
        return bool(self._keys)

    def is_contended(self, keys: Iterable[bytes]) -> bool:
        """Returns whether any transaction is queued for one of `keys`."""
        return any(key in self._queues for key in keys)

    async def wait_for_turn(self, keys: Iterable[bytes], deadline_s: float) -> None:
        """Waits until this transaction is first in the queues of all `keys`.

        Gives up and leaves the queues if they stop moving, or at the deadline.
        """
        wanted = dict.fromkeys(keys)
        if wanted.keys() <= self._keys.keys():
            return
        self.leave()
        self._keys = wanted
        for key in wanted:  # join all queues at once, to avoid deadlock
            self._queues.setdefault(key, deque()).append(self)
        has_turn = False
        loop = asyncio.get_running_loop()
        try:
            while (ahead := self._ahead()) is not None:
                self._moved = loop.create_future()
                timeout_s = min(STALL_TIMEOUT_S, deadline_s - loop.time())
                await asyncio.wait((self._moved,), timeout=timeout_s)
                if not self._moved.done() and self._ahead() is ahead:
                    return
            has_turn = True
        finally:
            self._moved = None
            if not has_turn:
                self.leave()

    def _ahead(self) -> KeyQueueTurn | None:
        """Returns a transaction that heads a queue in which this one waits, or None."""
        for key in self._keys:
            first = self._queues[key][0]
            if first is not self:
                return first
        return None

    def leave_after(self, released: Future[None] | None) -> None:
        """Leaves the per-key queues once `released` completes, or immediately if it is None."""
        if released is None or released.done():
            self.leave()
        else:
            released.add_done_callback(lambda _: self.leave())

    def leave(self) -> None:
        """Leaves all queues, and wakes the next transaction in each."""
        keys, self._keys = self._keys, {}
        for key in keys:
            queue = self._queues[key]
            queue.remove(self)
            if not queue:
                del self._queues[key]
            elif (moved := queue[0]._moved) is not None and not moved.done():
                moved.set_result(None)
