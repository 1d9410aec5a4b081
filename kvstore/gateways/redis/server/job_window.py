"""Limits the jobs that run at once while the gateway or its cluster is overloaded.

A job may take several kvstore transactions, and the gateway itself may be the bottleneck. So the
gateway does not wait for the tickets of nodes. In an overload, it runs only as many jobs as it has
finished in the last three quarters of a timeout, and so each takes at most about that long. The
others wait in order of arrival, and their timeouts begin when they start. A long wait shows that
there are more jobs than can be served, and only the last quarter of a timeout counts then. Without
an overload, the window opens as in TCP's slow start, so that a sudden flood cannot start all its
jobs before the overload is known.

A connection that has been served before keeps its place, so that the workers of job queues finish
what they have begun. The job of a newer connection is refused when it has waited too long, and its
connection then submits it again, at the end of the queue. Each connection has one job at a time, so
the limit on connections bounds the queue.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final, NamedTuple

from kvstore import Unavailable
from kvstore.gateways.redis.server.job import JobRequest, JobResult

_EXTRA_MIN: Final = 4.0
_EXTRA_AT_FIRST: Final = 64.0
_EXTRA_MAX: Final = 1e6
_GROWTH_PER_CHECK: Final = 1.03
"""How many more jobs may run than have recently ended. The number grows until an overload."""
_DETECTION_S: Final = 1.0
"""Jobs that cause no overload within this time are slow for another reason, such as an outage. The
number then doubles at each check."""
_CHECKED_FROM_JOBS: Final = 16
"""The load is checked once this many jobs run."""
_JOB_SHARE: Final = 0.25
_WAIT_SHARE: Final = 0.4
"""The shares of the timeout that a job should take, and that a new connection may wait."""
_CHECK_S: Final = 0.05
_CHECKS: Final = 6
_BUSY_LAG_S: Final = 0.04
"""The gateway is overloaded if its checks are on average this late, not counting the worst one."""
_CALM_S: Final = 3.0
"""An overload counts as over after this long, because the window itself keeps the load down."""

Submit = Callable[[JobRequest], "asyncio.Future[JobResult]"]


class _Waiter(NamedTuple):
    is_abandoned: Callable[[], bool]
    since_s: float
    until_s: float


class JobWindow:
    """Starts the jobs of one user, or lets them wait."""

    def __init__(
        self, submit: Submit, timeout_s: float, is_cluster_overloaded: Callable[[], bool]
    ) -> None:
        self._submit = submit
        self._timeout_s = timeout_s
        self._is_cluster_overloaded = is_cluster_overloaded
        self._loop = asyncio.get_running_loop()
        self._running = 0
        self._extra = _EXTRA_AT_FIRST
        self._ends_s: deque[float] = deque()
        """When the recent jobs have ended, while checks are running."""
        self._waiting: dict[asyncio.Future[bool], _Waiter] = {}
        self._lags_s: deque[float] = deque(maxlen=_CHECKS)
        self._overloaded_until_s = self._doubles_from_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    async def run(self, work: JobRequest, *, is_established: bool) -> JobResult:
        """Returns the result of `work`, or Unavailable if it had to wait too long to start.

        `is_established` says that the connection has been served before.
        """
        if self._timer is None and self._running >= _CHECKED_FROM_JOBS:
            self._doubles_from_s = self._loop.time() + _DETECTION_S
            self._check_later()
        if self._timer is None or not (self._waiting or self._is_full()):
            self._running += 1
        elif not await self._wait(work, is_established):
            return Unavailable(
                "the gateway or its cluster is overloaded; nothing was applied. Try again later"
            )
        try:
            return await self._submit(work)
        finally:
            self._running -= 1
            if self._timer is not None:
                self._ends_s.append(self._loop.time())
                self._start_waiters()

    def close(self) -> None:
        """Stops the checks, and refuses the jobs that wait."""
        if self._timer is not None:
            self._timer.cancel()
        self._refuse(list(self._waiting))

    async def _wait(self, work: JobRequest, is_established: bool) -> bool:
        now_s, wait_s = self._loop.time(), inf if is_established else _WAIT_SHARE * self._timeout_s
        may_start: asyncio.Future[bool] = self._loop.create_future()
        self._waiting[may_start] = _Waiter(work.is_abandoned, now_s, now_s + wait_s)
        try:
            return await may_start
        except asyncio.CancelledError:
            if not may_start.cancelled() and may_start.result():
                self._running -= 1
            raise

    def _is_full(self) -> bool:
        return self._running >= len(self._ends_s) + self._extra

    def _start_waiters(self) -> None:
        while self._waiting and not self._is_full():
            del self._waiting[may_start := next(iter(self._waiting))]
            if not may_start.done():
                self._running += 1
                may_start.set_result(True)

    def _refuse(self, waiters: list[asyncio.Future[bool]]) -> None:
        for may_start in waiters:
            del self._waiting[may_start]
            if not may_start.done():
                may_start.set_result(False)

    def _check_later(self) -> None:
        due_s = self._loop.time() + _CHECK_S
        self._timer = self._loop.call_at(due_s, self._check, due_s)

    def _check(self, due_s: float) -> None:
        """Judges the load, and starts or refuses waiting jobs. Runs only while many jobs run."""
        now_s, lags_s, ends_s = self._loop.time(), self._lags_s, self._ends_s
        lags_s.append(now_s - due_s)
        is_busy = sum(lags_s) - max(lags_s) > _BUSY_LAG_S * (_CHECKS - 1)
        if is_busy or self._is_cluster_overloaded():
            self._extra, self._overloaded_until_s = _EXTRA_MIN, now_s + _CALM_S
            self._doubles_from_s = inf
        else:
            growth = 2.0 if now_s >= self._doubles_from_s else _GROWTH_PER_CHECK
            self._extra = min(_EXTRA_MAX, self._extra * growth)
        waited_s = now_s - next((each.since_s for each in self._waiting.values()), now_s)
        share = _JOB_SHARE if waited_s > _JOB_SHARE * self._timeout_s else 1 - _JOB_SHARE
        while ends_s and ends_s[0] < now_s - share * self._timeout_s:
            ends_s.popleft()
        is_overloaded = now_s < self._overloaded_until_s
        self._refuse(
            [
                may_start
                for may_start, each in self._waiting.items()
                if (is_overloaded and each.until_s <= now_s) or each.is_abandoned()
            ]
        )
        self._start_waiters()
        if self._running >= _CHECKED_FROM_JOBS or is_overloaded or self._waiting:
            self._check_later()
        else:
            self._timer, self._extra = None, _EXTRA_AT_FIRST
            lags_s.clear()
            ends_s.clear()
