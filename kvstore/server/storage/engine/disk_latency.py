"""Finds out whether reads that miss the block cache wait for a slow disk.

Handing a read to a thread costs more than a read from the operating system's page cache or from a
local SSD. So the event loop reads for itself, unless a timed read has recently waited for the disk.

Only reads that hold the GIL are timed. The time of any other read would include the wait for the
GIL, and a busy node would take every disk for slow.
"""

import resource
from time import monotonic
from typing import Final

SLOW_READ_S: Final = 0.0003
"""A read is slow if it puts its thread to sleep and takes at least this long."""
_FAST_INTERVAL_S: Final = 0.02
"""The time between samples while the disk is fast."""
_SLOW_INTERVAL_S: Final = 0.1
"""The least time between samples while the disk is slow, when each one blocks the event loop."""
_INTERVAL_READS: Final = 30
"""The interval is at least the duration of this many slow reads."""
_SLOW_INTERVALS: Final = 10
"""The disk counts as fast again after this many intervals without a slow read."""

_THIS_THREAD: Final[int] = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)


class DiskLatency:
    """Times samples of reads, each between `begin` and `end`, and says whether the disk is slow."""

    def __init__(self) -> None:
        self._slow_until_s = 0.0
        self._next_sample_s = 0.0
        self._began_s = 0.0
        self._sleeps = 0

    @property
    def is_slow(self) -> bool:
        """Whether a read has recently waited for the disk."""
        return monotonic() < self._slow_until_s

    def take_turn(self) -> bool:
        """Returns whether it is time for another sample. If so, begins the next interval."""
        now_s = monotonic()
        if now_s < self._next_sample_s:
            return False
        self._next_sample_s = now_s + _FAST_INTERVAL_S
        return True

    def begin(self) -> None:
        """Notes that a read begins."""
        self._sleeps = _sleeps()
        self._began_s = monotonic()

    def end(self) -> bool:
        """Notes that the read has ended, and returns whether it was slow."""
        now_s = monotonic()
        took_s = now_s - self._began_s
        # A thread that did not sleep was computing, or had to give up its processor.
        if took_s < SLOW_READ_S or _sleeps() == self._sleeps:
            return False
        interval_s = max(_SLOW_INTERVAL_S, _INTERVAL_READS * took_s)
        self._next_sample_s = now_s + interval_s
        self._slow_until_s = now_s + _SLOW_INTERVALS * interval_s
        return True


def _sleeps() -> int:
    """Returns how often this thread has slept: the number of its voluntary context switches."""
    return resource.getrusage(_THIS_THREAD).ru_nvcsw
