"""Enforces deadlines without a timer for each operation.

A single timer is set to the earliest deadline added since it last fired. When it fires, one
sweep checks all pending operations and sets the timer to the earliest remaining deadline. As
long as operations complete in time, there is one sweep per timeout period, however many
operations there are. Sweeps are at least RESOLUTION_S apart, so deadlines are accurate to about
RESOLUTION_S.

A program may block the event loop until long after a deadline. The operation's response may
then be waiting in a socket, or its request may not have been sent yet. So overdue operations
get a grace period in which to complete.

A bulk job, such as a scan or a restore, has no deadline as a whole. Its operations have an *idle
timeout*, which begins anew whenever the job's bytes move, however thin the link is.
"""

import math
from asyncio import AbstractEventLoop, Future, TimerHandle
from collections.abc import Callable, Iterator
from typing import Any, Final

RESOLUTION_S: Final = 0.01
GRACE_S_MAX: Final = 1.0
"""The grace period is as long as the program delayed the event loop, up to this limit."""
EXTEND_EVERY_S: Final = 0.1
"""Idle timeouts are extended at most this often."""
_IDLE_TIMEOUT_ATTRIBUTE: Final = "idle_timeout_s"
"""The attribute in which the future of a page carries its idle timeout. A table of futures would
need a callback of the event loop for each page."""


class DeadlineTimer:
    """One timer for the deadlines of all pending operations.

    When it fires, it calls `sweep(now_s)`, which fails the overdue operations and returns the
    earliest remaining deadline.
    """

    def __init__(self, loop: AbstractEventLoop, sweep: Callable[[float], float]) -> None:
        self._loop = loop
        self._sweep = sweep
        self._timer: TimerHandle | None = None
        self._not_before_s = -math.inf
        self.next_s = math.inf
        """When the timer fires, on the loop's clock. Only earlier deadlines need `schedule`."""

    def schedule(self, deadline_s: float) -> None:
        """Ensures that a sweep happens once `deadline_s` has passed."""
        when_s = max(deadline_s, self._not_before_s)
        if when_s >= self.next_s:
            return
        if self._timer is not None:
            self._timer.cancel()
        self.next_s = when_s
        self._timer = self._loop.call_at(when_s, self._start_grace_period)

    def close(self) -> None:
        """Cancels the next sweep."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _start_grace_period(self) -> None:
        """Briefly postpones the check for expired deadlines if the timer has fired late.

        The delay equals the timer's lateness, up to GRACE_S_MAX. It lets the event loop first
        read the responses that arrived in the meantime.
        """
        # A timer may fire slightly early; its deadline still counts as passed.
        now_s = max(self._loop.time(), self.next_s)
        late_s = now_s - self.next_s
        self._timer = self._loop.call_later(min(late_s, GRACE_S_MAX), self._run_sweep, now_s)

    def _run_sweep(self, now_s: float) -> None:
        self._timer = None
        self.next_s = math.inf
        self._not_before_s = now_s + RESOLUTION_S
        earliest_s = self._sweep(now_s)
        if earliest_s < math.inf:
            self.schedule(earliest_s)


def set_idle_timeout(page: Future[Any], silence_s: float) -> None:
    """Leaves the request for `page` at least `silence_s` after each progress of its node."""
    setattr(page, _IDLE_TIMEOUT_ATTRIBUTE, silence_s)


def idle_timeout_of(future: Future[Any]) -> float:
    """Returns the seconds that `set_idle_timeout` has given `future`, or 0."""
    return float(getattr(future, _IDLE_TIMEOUT_ATTRIBUTE, 0.0))


def timeouts_until(loop: AbstractEventLoop, deadline_s: float) -> Iterator[float]:
    """Yields timeouts for repeated waits until `deadline_s`.

    Each timeout is the time that is left. After the deadline, the next timeout is a short
    grace period, in case the event loop was blocked. All later timeouts are 0.
    """
    while (left_s := deadline_s - loop.time()) > 0:
        yield left_s
    yield min(-left_s, GRACE_S_MAX)
    while True:
        yield 0.0
