"""Measures how much of the time a node's work waits for reads from a slow disk."""

from collections import deque
from typing import Final

from kvstore.server.replica.context import HostContext
from kvstore.server.replica.disk.prefetch import Prefetcher
from kvstore.server.replica.part import HostPart

WINDOW_TICKS: Final = 100
"""Five seconds at the usual tick."""
_BUSY_READ_SHARE: Final = 0.25
"""A tick counts as waiting if reads of the event loop took this share of it, on a slow disk."""


class DiskWaits(HostPart):
    """Notes at every tick whether work is waiting for the disk."""

    def __init__(self, shared: HostContext, prefetcher: Prefetcher) -> None:
        self._engine = shared.stores.engine
        self._monotonic_s = shared.monotonic_s
        self._prefetcher = prefetcher
        self._ticks: deque[bool] = deque(maxlen=WINDOW_TICKS)
        self._tick_s = shared.monotonic_s()
        self._read_s = self._engine.read_s

    @property
    def share(self) -> float:
        """The share of the last WINDOW_TICKS ticks at which work waited for the disk."""
        return sum(self._ticks) / WINDOW_TICKS

    def tick(self) -> None:
        """Takes a sample."""
        now_s, read_s = self._monotonic_s(), self._engine.read_s
        is_reading = read_s - self._read_s > _BUSY_READ_SHARE * (now_s - self._tick_s)
        self._tick_s, self._read_s = now_s, read_s
        self._ticks.append(
            self._prefetcher.keys_waiting > 0 or (is_reading and self._engine.is_disk_slow)
        )
