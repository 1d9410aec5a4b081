"""Per-key queues, so that conflicting transactions of one client take turns.

A transaction's first attempt normally does not queue. After a conflict, the transaction queues for
its keys, and so do later transactions that begin with one of these keys. Otherwise many callers
would keep aborting each other, and some would starve.

The queues are only an optimization; correctness does not depend on them, and other clients do not
take part. A transaction leaves a queue that has stalled, because the head may itself be waiting for
a transaction behind it. It also tries its luck when little of its timeout is left.
"""

import asyncio
import math
from asyncio import Future
from collections import deque
from collections.abc import Iterable
from typing import Final

STALL_TIMEOUT_S: Final = 1.0
"""A queue has stalled if it has not moved for this long, and for twice as long as an attempt."""
_RESERVE_SHARE: Final = 1 / 4
"""The share of its remaining time that a transaction does not spend waiting."""


class KeyQueue(deque["KeyQueueTurn"]):
    """The transactions that want one key. Only the first may proceed."""

    attempt_s = 0.0
    """The shortest attempt of the transactions that have joined, or 0 if none has made one."""


class KeyQueues(dict[bytes, KeyQueue]):
    """A client's queue of transactions for each key."""


class KeyQueueTurn:
    """One transaction's place in the per-key queues in which a client's transactions take turns."""

    __slots__ = ("_keys", "_moved", "_queues", "attempt_s", "spare_s", "waited_until_s")

    def __init__(self, queues: KeyQueues, spare_s: float = 0.0) -> None:
        self._queues = queues
        self.spare_s = spare_s
        """How long before the deadline an attempt should end, in case its commit is slow."""
        self._keys: dict[bytes, None] = {}
        """The keys that the transaction is queued for.

        Ordered, to keep simulations deterministic.
        """
        self._moved: Future[None] | None = None
        """Completes when this transaction reaches the head of a queue. None unless waiting."""
        self.attempt_s = 0.0
        """How long the transaction's shortest attempt took, or 0 before the first has ended."""
        self.waited_until_s = -math.inf
        """When the transaction last stopped waiting."""

    def __bool__(self) -> bool:
        """Returns whether this transaction is first in all its queues."""
        return bool(self._keys)

    def is_contended(self, keys: Iterable[bytes]) -> bool:
        """Returns whether any transaction is queued for one of `keys`."""
        return any(key in self._queues for key in keys)

    async def wait_for_turn(self, keys: Iterable[bytes], deadline_s: float) -> None:
        """Waits until this transaction is first in the queues of all `keys`.

        Gives up and leaves the queues if they stall, or in time for an attempt before the deadline.
        """
        wanted = dict.fromkeys(keys)
        if wanted.keys() <= self._keys.keys():
            return
        self.leave()
        self._keys = wanted
        for key in wanted:  # join all queues at once, to avoid deadlock
            queue = self._queues.setdefault(key, KeyQueue())
            queue.append(self)
            queue.attempt_s = min(filter(None, (queue.attempt_s, self.attempt_s)), default=0.0)
        has_turn = False
        loop = asyncio.get_running_loop()
        until_s = deadline_s - max(
            _RESERVE_SHARE * (deadline_s - loop.time()),
            1.5 * self.attempt_s,
            self.attempt_s + self.spare_s,
        )
        try:
            while (blocking := self._blocking_queue()) is not None:
                ahead, self._moved = blocking[0], loop.create_future()
                stall_s = max(STALL_TIMEOUT_S, 2 * blocking.attempt_s)
                await asyncio.wait((self._moved,), timeout=min(stall_s, until_s - loop.time()))
                is_stalled = self._blocking_queue() is blocking and blocking[0] is ahead
                if not self._moved.done() and (is_stalled or loop.time() >= until_s):
                    return
            has_turn = True
        finally:
            self._moved, self.waited_until_s = None, loop.time()
            if not has_turn:
                self.leave()

    def _blocking_queue(self) -> KeyQueue | None:
        """Returns a queue in which this transaction is not the first, or None."""
        queues = (self._queues[key] for key in self._keys)
        return next((queue for queue in queues if queue[0] is not self), None)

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
