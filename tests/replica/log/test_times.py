"""Measurements of event loop lag and of log write latency."""

from collections.abc import Sequence

import pytest

from kvstore.server.commitlog.commit_log import LogPosition, LogRecord
from kvstore.server.replica.log.times import TickTimes, TimedLog


def test_tick_times_report_the_maximum_and_p99_lag() -> None:
    lag = TickTimes(200)
    assert (lag.max_s, lag.p99_s) == (0.0, 0.0)
    for hundredth in range(200):
        lag.record(hundredth / 100)
    assert lag.max_s == pytest.approx(1.99)
    assert lag.p99_s == pytest.approx(1.98)


def test_only_the_last_ticks_count_and_an_early_tick_is_not_late() -> None:
    lag = TickTimes(2)
    for lag_s in (5.0, 0.1, -0.2):
        lag.record(lag_s)
    assert lag.max_s == pytest.approx(0.1)
    lag.record(-1.0)
    assert lag.max_s == 0.0


class SlowLog:
    """A log whose writes take a time that the test sets."""

    def __init__(self) -> None:
        self.now_s = 100.0
        self.takes_s = 0.0
        self.seen_s: list[float] = []
        self.timed = TimedLog(self, lambda: self.now_s)

    def append(self, records: Sequence[LogRecord]) -> list[LogPosition]:
        self.now_s += self.takes_s
        self.seen_s.append(self.timed.slowest_s)
        if self.takes_s > 10:
            raise OSError("the disk failed")
        return []


def test_the_slowest_log_write_is_reported_while_in_flight_and_later_ages_out() -> None:
    log = SlowLog()
    assert log.timed.slowest_s == 0.0
    for log.takes_s in (0.5, 2.0, 0.1):
        log.timed.append(())
    assert log.seen_s == [0.5, 2.0, 2.0]
    assert log.timed.slowest_s == 2.0
    for _ in range(2):
        log.now_s += 40
        log.timed.append(())
    log.now_s += 40
    log.timed.append(())
    assert log.timed.slowest_s == pytest.approx(0.1)
    log.takes_s = 11.0
    with pytest.raises(OSError, match="the disk failed"):
        log.timed.append(())
    assert log.timed.slowest_s == 11.0


def test_a_slow_write_ages_out_on_an_idle_node() -> None:
    log = SlowLog()
    log.takes_s = 2.0
    log.timed.append(())
    log.now_s += 60
    assert log.timed.slowest_s == 0.0
    log.takes_s = 0.5
    log.timed.append(())
    assert log.timed.slowest_s == 0.5
