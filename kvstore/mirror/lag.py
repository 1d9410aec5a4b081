"""Measures the lag of a mirror without comparing the clocks of two machines. Does no I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

SAMPLES_MAX: Final = 256


class LagTracker:
    """Measures how many seconds a mirror's target is behind its source.

    It keeps timestamped samples of the source's revisions. The lag is the age of the newest sample
    that the target has reached.
    """

    def __init__(self) -> None:
        self._pending_samples: deque[tuple[float, Mapping[int, int]]] = deque()
        """The samples that the target has not reached, oldest first."""
        self._applied: Mapping[int, int] = {}
        self._complete_s: float | None = None
        """The time of the latest sample that the target has reached."""

    def record_source(self, at_s: float, revisions: Mapping[int, int]) -> None:
        """Records the source's revision of each partition, from reads that began at `at_s`."""
        if len(self._pending_samples) == SAMPLES_MAX:
            self._pending_samples = deque(list(self._pending_samples)[::2])
        self._pending_samples.append((at_s, revisions))
        self._advance()

    def record_target(self, revisions: Mapping[int, int]) -> None:
        """Records that the target has applied each source partition up to its given revision."""
        self._applied = revisions
        self._advance()

    def seconds(self, now_s: float) -> float | None:
        """Returns the mirror's lag in seconds, or None if it is unknown.

        The target cluster has every write that is older than the lag.
        """
        return None if self._complete_s is None else now_s - self._complete_s

    def _advance(self) -> None:
        while self._pending_samples and self._has_reached(self._pending_samples[0][1]):
            self._complete_s = self._pending_samples.popleft()[0]

    def _has_reached(self, revisions: Mapping[int, int]) -> bool:
        return all(self._applied.get(partition, -1) >= at for partition, at in revisions.items())
