"""The state of a client's long poll of one node for changes. Does no I/O."""

from __future__ import annotations

from asyncio import Task
from collections.abc import Iterable
from typing import Final

from kvstore.codec.key_ranges import KeyRange, are_within

GRACE_STEP_S: Final = 0.01
GRACE_S_MAX: Final = 0.1
"""The longest grace period before a poll is restarted to include a new subscriber's keys.

Each restart without a response lengthens the period, so that a flood of new subscribers cannot
starve the others.
"""


class LongPoll:
    """The state of the long polling of one node.

    It tracks the partitions and key ranges that the next poll should request, and those
    that the poll in flight has requested.
    """

    def __init__(self) -> None:
        self.partitions: list[int] = []
        self.ranges: tuple[KeyRange, ...] = ()
        """The ranges for the next request."""
        self.task: Task[None] | None = None
        """The task that polls in a loop."""
        self.is_throttled = False
        """Whether the poll in flight may wait for as long as the nodes have suggested."""
        self._in_flight: tuple[frozenset[int], tuple[KeyRange, ...]] | None = None
        """The partitions and ranges of the poll in flight, if any."""
        self._sent_s = 0.0
        self._unanswered_since_s: float | None = None
        """When the first poll since the last response was sent."""
        self._drops = 0
        """How many polls were dropped since the last response."""

    def record_send(self, partitions: Iterable[int], now_s: float) -> tuple[KeyRange, ...]:
        """Records that a poll of `partitions` is being sent, and returns its ranges."""
        self._in_flight, self._sent_s = (frozenset(partitions), self.ranges), now_s
        if self._unanswered_since_s is None:
            self._unanswered_since_s = now_s
        return self.ranges

    def unanswered_s(self, now_s: float) -> float:
        """Returns the number of seconds for which polls of the node have gone unanswered."""
        return 0.0 if self._unanswered_since_s is None else now_s - self._unanswered_since_s

    def record_finish(self) -> None:
        """Records that the poll in flight has finished, with or without a response."""
        self._in_flight, self._drops, self.is_throttled = None, 0, False
        self._unanswered_since_s = None

    def is_outdated(self) -> bool:
        """Returns whether the poll in flight lacks partitions or ranges that are now wanted."""
        if self._in_flight is None:
            return False
        partitions, ranges = self._in_flight
        return not partitions.issuperset(self.partitions) or not are_within(self.ranges, ranges)

    def grace_s(self, now_s: float) -> float:
        """Returns how much longer the poll in flight may run before it is dropped."""
        return max(0.0, self._sent_s + min(self._drops * GRACE_STEP_S, GRACE_S_MAX) - now_s)

    def drop(self) -> None:
        """Cancels the poll in flight and discards its response."""
        if self.task is not None:
            self.task.cancel()
        self.task = self._in_flight = None
        self.is_throttled = False
        self._drops += 1
