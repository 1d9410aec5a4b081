"""Detects a disk whose syncs are much slower than those of the node's peers.

A leader commits only what its own disk has, so a slow disk should not lead (fitness.py). If all
disks are equally slow, moving leaders gains nothing, and no disk counts as slow.

Log writes are timed in ticks. A process that is short of CPU time skips ticks, so a busy host does
not look like a slow disk. Nodes tell each other their sync times in link probes (links.py). A
*period* is the minimum election timeout. Only periods with a write count, so an idle disk keeps its
verdict.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.fitness import RECOVERY_PERIODS

SYNC_S_MAX: Final = 0.1
"""A disk that syncs within this time is never slow."""
_BYTES_PER_S: Final = 32 << 20
"""Large writes, as of a node that catches up, get additional time at this rate."""
_SLOWER_FACTOR: Final = 3
_JUDGED_PERIODS: Final = 8
_SLOW_PERIODS_MIN: Final = 6
_REPORTED_PERIODS: Final = 5
"""Fewer than _SLOW_PERIODS_MIN, so that the outdated time of an idle peer makes no disk slow."""
_REPORTED_AGE_S_MIN: Final = 0.3
"""The age of a write that has just begun would make a slow disk look fast to distant peers."""


@dataclass(slots=True)
class _Period:
    """The log writes that ended in one period."""

    writes: int = 0
    total_s: float = 0.0
    total_bytes: int = 0


class SlowDiskWatch:
    """Times a node's log writes, and compares them with those of its peers."""

    def __init__(self, tick_s: float) -> None:
        self._tick_s = tick_s
        self._writes = 0
        self._written_bytes = 0
        self._writing_s = 0.0
        self._periods: deque[_Period] = deque([_Period()], maxlen=_REPORTED_PERIODS)
        self._were_slow: deque[bool] = deque(maxlen=_JUDGED_PERIODS)
        self._recovery_periods = 0
        self.slow_sync_s = 0.0
        """The mean time of a write in the last slow period."""

    @property
    def is_slow(self) -> bool:
        """Whether the disk was slow within its last RECOVERY_PERIODS periods with writes."""
        return self._recovery_periods > 0

    @property
    def sync_s(self) -> float | None:
        """The mean time of a write in the slowest recent period, or the age of a long write in
        progress if that is more. None if the disk has been idle."""
        times = [each.total_s / each.writes for each in self._periods if each.writes]
        if self._writing_s >= _REPORTED_AGE_S_MIN:
            times.append(self._writing_s)
        return max(times, default=None)

    def tick(self, writes: int, written_bytes: int, *, is_writing: bool) -> None:
        """Advances by one tick, given the totals of all log writes that have ended."""
        if writes != self._writes:
            period = self._periods[-1]
            period.writes += writes - self._writes
            period.total_s += self._writing_s
            period.total_bytes += written_bytes - self._written_bytes
            self._writes, self._written_bytes, self._writing_s = writes, written_bytes, 0.0
        if is_writing:
            self._writing_s += self._tick_s

    def review(self, peers_sync_s: Sequence[float]) -> None:
        """Ends a period, given `sync_s` of each peer that runs and has written lately."""
        period = self._periods[-1]
        self._periods.append(_Period())
        if not period.writes:
            return
        sync_s = period.total_s / period.writes
        is_slow = sync_s > SYNC_S_MAX + period.total_bytes / period.writes / _BYTES_PER_S
        if peers_sync_s:
            is_slow &= sync_s > _SLOWER_FACTOR * sorted(peers_sync_s)[len(peers_sync_s) // 2]
        elif is_slow:
            return  # the other disks may be just as slow
        self._were_slow.append(is_slow)
        if is_slow and sum(self._were_slow) >= _SLOW_PERIODS_MIN:
            self._recovery_periods, self.slow_sync_s = RECOVERY_PERIODS, sync_s
        elif self._recovery_periods:
            self._recovery_periods -= 1
