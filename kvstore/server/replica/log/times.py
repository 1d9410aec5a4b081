"""Latency measurements for reports: ticks, main loop iterations, and log and engine writes."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from kvstore.server.commitlog.commit_log import LogPosition, LogRecord
from kvstore.server.replica.log.log_pipeline import AppendLog
from kvstore.server.storage.apply.applier import BatchWork
from kvstore.system.histogram import Histogram

_PERCENTILE: Final = 0.99


class TickTimes:
    """Keeps one duration, in seconds, for each of the last `ticks` ticks."""

    def __init__(self, ticks: int) -> None:
        self._times: deque[float] = deque(maxlen=ticks)
        self.all: Final = Histogram()
        """All ticks since the start."""

    def record(self, time_s: float) -> None:
        """Records the duration measured in one tick. Negative values count as 0."""
        time_s = max(0.0, time_s)
        self._times.append(time_s)
        self.all.observe(time_s)

    @property
    def max_s(self) -> float:
        """The maximum of the recent durations."""
        return max(self._times, default=0.0)

    @property
    def p99_s(self) -> float:
        """The 99th percentile of the recent durations."""
        times = sorted(self._times)
        return times[min(len(times) - 1, int(len(times) * _PERCENTILE))] if times else 0.0


_WINDOW_S: Final = 30.0


class TimedLog:
    """An `AppendLog` wrapper that times each write.

    The log thread writes, and any thread may read the figures: each value is replaced atomically.
    """

    def __init__(self, log: AppendLog, monotonic_s: Callable[[], float]) -> None:
        self._log = log
        self._monotonic_s = monotonic_s
        self._began_s: float | None = None
        # The slowest write of the current window, and of the previous one.
        self._since_s = monotonic_s()
        self._slowest_s = 0.0
        self._before_s = 0.0
        self.all: Final = Histogram()
        """All writes since the start."""
        self.last_s = (0.0, 0.0)
        """When the last write began and ended."""

    def append(self, records: Sequence[LogRecord]) -> list[LogPosition]:
        """Implements `AppendLog.append`: appends to the wrapped log, and records the duration."""
        began_s = self._began_s = self._monotonic_s()
        try:
            return self._log.append(records)
        finally:
            now_s = self._monotonic_s()
            self._began_s = None
            self.last_s = began_s, now_s
            if now_s - self._since_s >= _WINDOW_S:
                self._before_s = self._slowest_s if now_s - self._since_s < 2 * _WINDOW_S else 0.0
                self._since_s, self._slowest_s = now_s, 0.0
            self._slowest_s = max(self._slowest_s, now_s - began_s)
            self.all.observe(now_s - began_s)

    @property
    def slowest_s(self) -> float:
        """The duration in seconds of the slowest recent write.

        Recent means about the last minute. A write in progress counts with its duration so far.
        """
        began_s, now_s = self._began_s, self._monotonic_s()
        in_flight_s = 0.0 if began_s is None else now_s - began_s
        if now_s - self._since_s >= 2 * _WINDOW_S:  # only a write starts a new window
            return in_flight_s
        return max(self._before_s, self._slowest_s, in_flight_s)


class TimedApply:
    """Wraps `Stores.apply_batch` to time each write to the engine."""

    def __init__(
        self,
        apply_batch: Callable[[BatchWork], list[list[bytes]]],
        monotonic_s: Callable[[], float],
    ) -> None:
        self._apply_batch = apply_batch
        self._monotonic_s = monotonic_s
        self.all: Final = Histogram()
        """All writes since the start."""

    def __call__(self, work: BatchWork) -> list[list[bytes]]:
        """Applies `work`, as `apply_batch` does."""
        began_s = self._monotonic_s()
        results = self._apply_batch(work)
        self.all.observe(self._monotonic_s() - began_s)
        return results
