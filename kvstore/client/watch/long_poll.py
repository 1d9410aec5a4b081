"""What a feed keeps asking one node, for all its followers. It does no I/O."""

from __future__ import annotations

from asyncio import Task
from collections.abc import Iterable
from typing import Final

from kvstore.client.watch.key_index import KeyRange, are_within

SETTLE_S: Final = 0.01
SETTLE_S_MAX: Final = 0.1
"""A question that lacks the keys of a new follower is asked anew. The more often that has happened
without an answer, the more time it is given first. Else many who come would keep others waiting."""


class LongPoll:
    """See the module."""

    def __init__(self) -> None:
        self.partitions: list[int] = []
        self.ranges: tuple[KeyRange, ...] = ()
        """What to ask for next."""
        self.task: Task[None] | None = None
        """Asks again and again."""
        self._asked: tuple[frozenset[int], tuple[KeyRange, ...]] | None = None
        """What the question under way asks for; None: there is none."""
        self._asked_s = 0.0
        self._drops = 0
        """How many were dropped since the last answer."""

    def ask(self, partitions: Iterable[int], now_s: float) -> tuple[KeyRange, ...]:
        """It is asked for `partitions`; returns the ranges."""
        self._asked, self._asked_s = (frozenset(partitions), self.ranges), now_s
        return self.ranges

    def answered(self) -> None:
        """There was an answer, or there will be none."""
        self._asked, self._drops = None, 0

    def lacks_something(self) -> bool:
        """Whether the question under way does not ask for all that is to be asked for."""
        if self._asked is None:
            return False
        partitions, ranges = self._asked
        return not partitions.issuperset(self.partitions) or not are_within(self.ranges, ranges)

    def grace_s(self, now_s: float) -> float:
        """How long it should still have a chance to be answered before it is dropped."""
        return max(0.0, self._asked_s + min(self._drops * SETTLE_S, SETTLE_S_MAX) - now_s)

    def drop(self) -> None:
        """Ends the question under way, with its answer."""
        if self.task is not None:
            self.task.cancel()
        self.task = self._asked = None
        self._drops += 1
