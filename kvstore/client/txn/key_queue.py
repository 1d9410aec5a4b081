"""Per-key queues, so that conflicting transactions of one client take turns.

A transaction's first attempt normally does not queue. After a conflict, the transaction queues for
its keys, and so do later transactions that begin with one of these keys. Otherwise many callers
would keep aborting each other, and some would starve.

The queues are only an optimization; correctness does not depend on them, and other clients do not
take part. A transaction stops waiting if its queue has not moved for TIMEOUT_S, because the head of
the queue may itself be waiting for a nested transaction that is queued behind it.
"""

from __future__ import annotations

import asyncio
from asyncio import Future
from collections import deque
from collections.abc import Iterable
from typing import Final

TIMEOUT_S: Final = 1.0

Lines = dict[bytes, deque["Turn"]]
"""The queue of transactions for each key. Only the first in a queue may proceed."""


class Turn:
    """One transaction's place in the per-key queues in which a client's transactions take turns."""

    __slots__ = ("_keys", "_lines", "_moved")

    def __init__(self, lines: Lines) -> None:
        self._lines = lines
        self._keys: dict[bytes, None] = {}
        """The keys that the transaction is queued for.

        Ordered, to keep simulations deterministic.
        """
        self._moved: Future[None] | None = None
        """Completes when this transaction reaches the head of a queue. None unless waiting."""

    def __bool__(self) -> bool:
        """Returns whether this transaction is first in all its queues."""
        return bool(self._keys)

    def is_wanted(self, keys: Iterable[bytes]) -> bool:
        """Returns whether any transaction is queued for one of `keys`."""
        return any(key in self._lines for key in keys)

    async def take(self, keys: Iterable[bytes], deadline_s: float) -> None:
        """Waits until this transaction is first in the queues of all `keys`.

        Gives up and leaves the queues if they stop moving, or at the deadline.
        """
        wanted = dict.fromkeys(keys)
        if wanted.keys() <= self._keys.keys():
            return
        self.end()
        self._keys = wanted
        for key in wanted:  # join all queues at once, to avoid deadlock
            self._lines.setdefault(key, deque()).append(self)
        has_turn = False
        loop = asyncio.get_running_loop()
        try:
            while (ahead := self._ahead()) is not None:
                self._moved = loop.create_future()
                timeout_s = min(TIMEOUT_S, deadline_s - loop.time())
                await asyncio.wait((self._moved,), timeout=timeout_s)
                if not self._moved.done() and self._ahead() is ahead:
                    return
            has_turn = True
        finally:
            self._moved = None
            if not has_turn:
                self.end()

    def _ahead(self) -> Turn | None:
        """Returns a transaction that heads a queue in which this one waits, or None."""
        for key in self._keys:
            first = self._lines[key][0]
            if first is not self:
                return first
        return None

    def end_after(self, is_free: Future[None] | None) -> None:
        """Leaves the per-key queues once `released` completes, or immediately if it is None."""
        if is_free is None or is_free.done():
            self.end()
        else:
            is_free.add_done_callback(lambda _: self.end())

    def end(self) -> None:
        """Leaves all queues, and wakes the next transaction in each."""
        keys, self._keys = self._keys, {}
        for key in keys:
            line = self._lines[key]
            line.remove(self)
            if not line:
                del self._lines[key]
            elif (moved := line[0]._moved) is not None and not moved.done():
                moved.set_result(None)
