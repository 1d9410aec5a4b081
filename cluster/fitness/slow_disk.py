"""Detects a disk whose syncs are much slower than those of the node's peers.

A leader commits only what its own disk has, so a slow disk should not lead. If all disks are
equally slow, moving leaders gains nothing, and no disk counts as slow.

Log writes are timed in ticks, which a paused process skips. Nodes tell each other their sync times
in link probes (../links.py). Only periods with a write count, so an idle disk keeps its verdict.
An idle node tests its slow disk with small writes, so a disk that is slow only under load can lead
again in a quiet period.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.fitness.verdict import SLOWER_FACTOR, SlowVerdict
from kvstore.cluster.ids import ReplicaId

SYNC_S_MAX: Final = 0.1
"""A disk that syncs within this time is never slow."""
_BYTES_PER_S: Final = 32 << 20
"""Large writes, as of a node that catches up, get additional time at this rate."""
_CPU_WAITS_PER_WRITE: Final = 8
"""A write passes between two threads several times, and may wait for the CPU each time."""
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
        self._verdict = SlowVerdict(_SLOW_PERIODS_MIN, _JUDGED_PERIODS)
        self._peers_sync_s: dict[ReplicaId, float] = {}
        """The last time that each live peer has reported; 0 if it has always been idle."""
        self.slow_sync_s = 0.0
        """The mean time of a write in the last slow period."""

    @property
    def is_slow(self) -> bool:
        """Whether the disk counts as slow."""
        return self._verdict.is_slow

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

    def review(self, reported: Mapping[ReplicaId, float | None], cpu_wait_s: float = 0.0) -> None:
        """Ends a period, given `sync_s` of each live peer.

        `cpu_wait_s` is how much longer than its peers' this node's ticks wait for the CPU.
        """
        period = self._periods[-1]
        self._periods.append(_Period())
        last = self._peers_sync_s = {
            peer: self._peers_sync_s.get(peer, 0.0) if sync_s is None else sync_s
            for peer, sync_s in reported.items()
        }
        if not period.writes:
            return
        # Only slow nodes write while the cluster is idle. They must not clear each other, so they
        # compare themselves with the last times of the idle peers too.
        known = [last[peer] for peer in last if reported[peer] is not None or self.is_slow]
        sync_s = period.total_s / period.writes
        sync_s_max = SYNC_S_MAX + period.total_bytes / period.writes / _BYTES_PER_S
        is_bad = sync_s > sync_s_max
        if known:
            is_bad &= sync_s > SLOWER_FACTOR * sorted(known)[len(known) // 2]
        if is_bad and (not known or sync_s <= sync_s_max + _CPU_WAITS_PER_WRITE * cpu_wait_s):
            return  # the other disks may be just as slow, or the CPU is to blame
        if is_bad:
            self.slow_sync_s = sync_s
        self._verdict.record(is_bad=is_bad)
