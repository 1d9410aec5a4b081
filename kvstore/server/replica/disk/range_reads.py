"""Bounds the time for which callers' reads of ranges hold up the event loop.

RocksDB's iterators hold the GIL, so no thread can take over their waits for the disk. Instead the
engine ends a page after PAGE_S_MAX, and further pages wait for a later turn of the event loop.
"""

from collections import deque
from collections.abc import Callable

from kvstore.server.replica.byte_budget import PAUSE_ROUNDS
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.storage.engine.engine import PAGE_S_MAX


class RangeReads(HostPart):
    """Runs reads of ranges in order of arrival, for about PAGE_S_MAX per turn."""

    def __init__(self, shared: HostContext) -> None:
        self._engine = shared.stores.engine
        self._schedule_round = shared.scheduler.schedule
        self._waiting: deque[Callable[[], None]] = deque()
        self._until_s = PAGE_S_MAX
        self._pause_rounds = 0
        self._is_closed = False

    def __len__(self) -> int:
        """Returns the number of reads that wait for their turn."""
        return len(self._waiting)

    @property
    def has_time(self) -> bool:
        """Whether a read may begin now."""
        return self._engine.read_s < self._until_s or self._is_closed

    def run(self, read: Callable[[], None]) -> None:
        """Calls `read` now if there is time, and otherwise as `defer` does."""
        if self.has_time:
            read()
        else:
            self.defer(read)

    def defer(self, read: Callable[[], None]) -> None:
        """Calls `read` in a later turn that has time, or when the host has stopped."""
        self._waiting.append(read)
        self._schedule_round()

    def run_deferred(self) -> None:
        """Renews the time and runs waiting reads. Call this once per round, after other reads.

        After waiting reads have used up the time, some rounds leave it to other work.
        """
        if self._pause_rounds:
            self._pause_rounds -= 1
        else:
            self._until_s = self._engine.read_s + PAGE_S_MAX
            if self._waiting:
                self._run_waiting()
        if self._waiting or self._pause_rounds:
            self._schedule_round()

    def _run_waiting(self) -> None:
        for _ in range(len(self._waiting)):
            if not self._waiting:
                return  # a read has stopped the host
            self._waiting.popleft()()
            if not self.has_time:
                self._pause_rounds = PAUSE_ROUNDS
                return

    def close(self) -> None:
        """Calls the waiting reads, which find that the host has stopped."""
        self._is_closed = True
        while self._waiting:
            self._waiting.popleft()()
