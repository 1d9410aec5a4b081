"""Decides which client calls a node starts in one turn of its event loop.

Ticks and the messages of peers are handled between two turns. A node that started every call of a
burst at once would be silent for longer than an election timeout, and would lose its leaderships.
So a turn starts calls up to a *limit* on their weight, and the others wait in order of arrival.

Most of a call's work is done after its start, in rounds that many calls share, so it cannot be
timed. Instead, the limit follows the weight that recent turns have handled in TURN_S.
"""

from collections import deque
from collections.abc import Callable
from math import inf, sqrt
from typing import Final

from kvstore.cluster.overload import OVERLOAD_S

TURN_S: Final = 0.1
_LIMIT_MIN: Final = 32.0
"""With smaller turns, a slow node would spend most of its time on the rounds themselves."""
_RISE_MAX: Final = 1.25
"""The limit rises slowly, because the work of the calls just started is still to come."""
_TURNS_TO_DRAIN: Final = 16
"""Whatever its limit, a turn starts enough calls to empty the queue in this many such turns.
Otherwise calls would starve while other work makes every turn long."""


class WaitingCall:
    """A call that must start by `start_by_s`, or else cannot finish in its time."""

    def __init__(
        self,
        weight: float,
        arrived_s: float,
        left_s: float,
        is_listing: bool,
        on_turn: Callable[[bool], None],
    ) -> None:
        """The call must end within `left_s`. `on_turn` starts it, or refuses it if given False."""
        self.on_turn = on_turn
        self.weight = weight
        self.arrived_s = arrived_s
        self.start_by_s = arrived_s + max(left_s - OVERLOAD_S, 0.8 * left_s)
        self.is_listing = is_listing

    def withdraw(self) -> None:
        """Makes the call weightless and late, so that it soon leaves the queue."""
        self.weight, self.start_by_s = 0.0, -inf


class CallQueue:
    """The calls that wait for a later turn, and the weight that this turn has started."""

    def __init__(self) -> None:
        self.limit = _LIMIT_MIN
        self.started = 0.0
        self._calls_due = 0
        self._listings: deque[WaitingCall] = deque()
        self._others: deque[WaitingCall] = deque()

    def __len__(self) -> int:
        return len(self._listings) + len(self._others)

    def try_start(self, weight: float, must_yield: bool) -> bool:
        """Returns whether a call that has just arrived starts in this turn. A listing
        `must_yield` while reads are behind (`take_next`)."""
        if self.started >= self.limit or self._others or self._listings or must_yield:
            return False
        self.started += weight
        return True

    def add(self, call: WaitingCall) -> None:
        """Queues a call that could not start."""
        (self._listings if call.is_listing else self._others).append(call)

    def end_turn(self, took_s: float) -> None:
        """Moves the limit towards the weight that would have made the last turn take TURN_S."""
        if self.started >= self.limit or (self.started and took_s > TURN_S):
            fitting = self.started * TURN_S / max(took_s, TURN_S / 1000)
            self.limit = max(_LIMIT_MIN, min(sqrt(self.limit * fitting), _RISE_MAX * self.limit))
        self.started, self._calls_due = 0.0, len(self) // _TURNS_TO_DRAIN

    def take_next(self, are_reads_behind: bool) -> WaitingCall | None:
        """Removes and returns the next call to start in this turn, if there is one.

        While reads that have begun wait for the read budget, a listing would only lengthen their
        wait. It then starts only as the first call of a turn, and other calls overtake the rest.
        """
        listings, others = self._listings, self._others
        may_list = bool(listings) and not (are_reads_behind and self.started)
        if (self.started >= self.limit and self._calls_due <= 0) or not (others or may_list):
            return None
        lists = may_list and (not others or listings[0].arrived_s < others[0].arrived_s)
        call = (listings if lists else others).popleft()
        self.started += call.weight
        self._calls_due -= 1
        return call

    def take_late(self, now_s: float) -> list[WaitingCall]:
        """Removes and returns the calls that can no longer finish in their time."""
        late = [each for each in self._listings + self._others if each.start_by_s <= now_s]
        if late:
            self._listings = deque([each for each in self._listings if each.start_by_s > now_s])
            self._others = deque([each for each in self._others if each.start_by_s > now_s])
        return late
