"""Reclaims the disk space of deleted and shrunken values, by compactions in a background thread.

Compaction changes no key or value, so each node decides alone. The work is bounded in four ways:

- A step compacts a few neighboring files, and is followed by a pause of the same length.
- Profitable steps, as garbage.py defines them, run within seconds.
- Other steps run in spare time, which is at most 1% of all time. They reclaim smaller amounts that
  still pay for the rewrite.
- An *erasure* compacts all keys once in ERASURE_INTERVAL_S, in another 1% of the time. It cannot
  skip young files, because RocksDB rewrites a file without the tombstones of higher levels.
"""

import shutil
import time
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from threading import Event, Lock, Thread
from typing import Final, Protocol

import structlog

from kvstore.errors import KVStoreError
from kvstore.server.storage.engine.garbage import (
    KEYS_END,
    NO_DELETES,
    SWEEP_BYTES_MIN,
    GarbageTracker,
    PendingDeletes,
    Shrinkage,
    TableFile,
)
from kvstore.server.storage.engine.garbage_file import Erasure, load_garbage, save_garbage

CHECK_INTERVAL_S: Final = 5.0
"""The minimum time between checks for work."""
PAUSE_S_MAX: Final = 30.0
"""The maximum time between checks for work."""
STEP_BYTES: Final = 64 << 20
"""The approximate limit on live data that one step rewrites."""
SPARE_TIME_PAUSE_S: Final = 10.0
"""The minimum time before a step in spare time, counted from the last step."""
ERASURE_INTERVAL_S: Final = 24 * 86_400.0
"""The time between erasures, so that even the smallest garbage is gone within 30 days. The other
days are for the copies in histories and sessions to go, and for the rewrites."""
SHRUNK_S_MIN: Final = 15.0
"""A sweep begins only if the live data have stayed small for this long."""

_UNSAVED_BYTES_MAX: Final = 1 << 20
_COUNT_S: Final = 1.0
"""The interval at which deletes are counted, even during pauses."""
_COUNTED_AT_ONCE: Final = 2048
"""Counting holds the GIL, so the event loop gets a turn after this many keys."""
_PAUSE_RATIO: Final = 10
_SPARE_TIME_PAUSE_RATIO: Final = 100
_ERASURE_RETRY_S: Final = 600.0
_FILES_STALE_S: Final = 3600.0
"""Without deletes, the list of files is read again after this time."""
_WAITING_MAX: Final = 1 << 19
"""The limit on deleted keys that wait to be counted. Beyond the limit, the oldest keys are left to
RocksDB's own compactions."""
_KEY_BYTES_MAX: Final = 256
"""A waiting key is truncated to this length, which is enough to find its file."""

DeletedRange = tuple[bytes, bytes, int | None]
"""The start, the end and the size in bytes of a deleted range; None for a large, unknown size."""

_log = structlog.get_logger("kvstore.node")


class Compactable(Protocol):
    """What the reclaimer needs from an engine. The methods raise the errors of `Engine`."""

    def table_files(self) -> list[TableFile]:
        """Returns the engine's current table files."""

    def compact(self, start: bytes, end: bytes) -> None:
        """Rewrites the files that overlap the range, without deleted keys. Blocks until done."""

    def request_reopen(self) -> None:
        """Makes the next `flush` raise EngineStopped, so that the node reopens the engine."""


class Reclaimer:
    """Counts the deletes of one engine, and compacts the key ranges that contain them."""

    def __init__(
        self,
        engine: Compactable,
        free_bytes: Callable[[], int],
        reserve_bytes: int,
        folder: str,
        *,
        monotonic_s: Callable[[], float] = time.monotonic,
        wall_s: Callable[[], float] = time.time,
    ) -> None:
        """Creates a reclaimer for `engine`, which saves its estimates in `folder`.

        `free_bytes` returns the free space on the disk. The node keeps at least `reserve_bytes`
        of the disk free.
        """
        self._engine = engine
        self._free_bytes = free_bytes
        self._reserve_bytes = reserve_bytes
        self._monotonic_s = monotonic_s
        self._wall_s = wall_s
        self._folder = folder
        deletes, shrunk, swept, erasure = load_garbage(folder)
        files = engine.table_files()
        self._garbage = GarbageTracker(files, deletes)
        oldest_s = min([wall_s(), *(file.written_s for file in files)])
        if erasure and erasure.next_key == KEYS_END and oldest_s < erasure.began_s:
            erasure = None  # a complete erasure leaves no older file, so a clock was wrong
        self._erasure = erasure or Erasure(oldest_s, KEYS_END)
        self.shrinkage = Shrinkage(shrunk)
        self._swept = swept
        """The key at which the sweep continues; KEYS_END if there is no sweep."""
        self._sweep_check_s = monotonic_s()
        self._running: PendingDeletes | None = None
        saved_bytes = shrunk + sum([each.freed_bytes for each in deletes])
        self._saved_bytes: int | None = saved_bytes if deletes and erasure else None
        """The total of the saved estimates; None if there are none, or they are outdated."""
        self._lock = Lock()
        """Guards the estimates, because any thread may call `save`."""
        # The writer's thread appends to these two, and the reclaimer's thread empties them.
        self._keys: deque[tuple[bytes, int | None]] = deque(maxlen=_WAITING_MAX)
        self._ranges: deque[DeletedRange] = deque(maxlen=_WAITING_MAX)
        self._worked_s = 0.0
        """The duration of the steps since the last long pause."""
        self._deleted_bytes = 0
        """The size of the values deleted since the last successful step."""
        self._files_read_s = monotonic_s() - CHECK_INTERVAL_S
        self._step_due_s = monotonic_s() + CHECK_INTERVAL_S
        self._spare_time_from_s = self._erase_from_s = monotonic_s() + SPARE_TIME_PAUSE_S
        self._stopping = Event()
        self._thread = Thread(target=self._run, name="kvstore-reclaim", daemon=True)

    def record_deletes(
        self, keys: Iterable[bytes], sizes: Iterable[int | None], ranges: Iterable[DeletedRange]
    ) -> None:
        """Queues the keys and ranges that a write has deleted, to estimate the space to reclaim.

        `sizes` has the size of each key's value; None if unknown.
        """
        self._keys.extend(zip([key[:_KEY_BYTES_MAX] for key in keys], sizes, strict=True))
        self._ranges.extend(ranges)

    def start(self) -> None:
        """Starts the background thread that counts deletes and runs compactions."""
        self._thread.start()

    def stop(self, interrupt: Callable[[], None]) -> None:
        """Stops the background thread. `interrupt` aborts a running compaction."""
        self._stopping.set()
        interrupt()
        self._thread.join()
        self.save()

    def save(self) -> None:
        """Counts the latest deletes, and saves the estimates if they have changed much."""
        with self._lock, suppress(KVStoreError, OSError):  # an estimate must not fail a flush
            self._count()
            deletes = self._garbage.pending + ([self._running] if self._running else [])
            shrunk = self.shrinkage.size
            total = shrunk + sum([each.freed_bytes for each in deletes])
            if self._saved_bytes is None or abs(total - self._saved_bytes) > _UNSAVED_BYTES_MAX:
                rows = deletes or [NO_DELETES]
                save_garbage(self._folder, rows, shrunk, self._swept, self._erasure)
                self._saved_bytes = total

    def _run(self) -> None:
        while not self._stopping.wait(min(_COUNT_S, self._step_due_s - self._monotonic_s())):
            self.work()

    def work(self) -> None:
        """Counts the latest deletes, and compacts one range if any is due."""
        self.save()
        try:
            if self._monotonic_s() >= self._step_due_s:
                pause_s = self._step()
                self._step_due_s = self._monotonic_s() + pause_s
        except (KVStoreError, OSError) as problem:
            # If the engine is damaged or the disk is full, the node's next write finds that, too.
            self._step_due_s = self._monotonic_s() + PAUSE_S_MAX
            if not self._stopping.is_set():
                _log.warning("the space of deleted keys was not reclaimed", reason=str(problem))

    def _count(self) -> None:
        waiting, now_s = len(self._keys), self._monotonic_s()
        stale_s = CHECK_INTERVAL_S if waiting or self._ranges else _FILES_STALE_S
        if now_s - self._files_read_s >= stale_s:
            self._files_read_s = now_s
            self._garbage.set_files(self._engine.table_files())
        for first in range(0, waiting, _COUNTED_AT_ONCE):
            count = min(_COUNTED_AT_ONCE, waiting - first)
            keys = [self._keys.popleft() for _ in range(count)]
            self._deleted_bytes += self._garbage.add_keys(keys)
            time.sleep(0)
        for _ in range(len(self._ranges)):
            self._garbage.add_range(*self._ranges.popleft())

    def _step(self) -> float:
        """Compacts one range if any is due, and returns the seconds to pause afterwards."""
        began_s = self._monotonic_s()
        with self._lock:
            erased = self._take_for_erasure(began_s)
            deletes = self._running = erased or self._take_due(began_s)
        if deletes is None:
            worked_s, self._worked_s = self._worked_s, 0.0
            return min(PAUSE_S_MAX, max(CHECK_INTERVAL_S, worked_s * _PAUSE_RATIO))
        try:
            self._engine.compact(deletes.start, deletes.end)
        except KVStoreError, OSError:
            with self._lock:
                self._running = None
                if erased:  # other steps may free the space that this one lacks
                    self._erase_from_s = self._monotonic_s() + _ERASURE_RETRY_S
                if deletes.freed_bytes:
                    self._garbage.add(deletes)
            if self._is_worth_reopening():
                self._engine.request_reopen()
            raise
        with self._lock:
            self._deleted_bytes, self._running, self._saved_bytes = 0, None, None
            if deletes.start <= self._swept < deletes.end:
                self._swept = deletes.end
                self.shrinkage.growth = min(0, self.shrinkage.growth)  # new data are in the files
            if erased:
                self._erasure = self._erasure._replace(next_key=min(erased.end, KEYS_END))
            self._garbage.set_files(self._engine.table_files())
        now_s = self._monotonic_s()
        took_s = now_s - began_s
        self._worked_s += took_s
        self._spare_time_from_s = now_s + max(SPARE_TIME_PAUSE_S, took_s * _SPARE_TIME_PAUSE_RATIO)
        if erased:
            self._erase_from_s = self._spare_time_from_s
        return took_s

    def _is_worth_reopening(self) -> bool:
        """Whether to ask for the engine to be reopened after a failed compaction.

        Once RocksDB has hit a full disk, it refuses every compaction whose input exceeds the free
        space, however small the output, until it is reopened. The engine is reopened only after
        many new deletes, so that a node does not keep restarting in vain.
        """
        reserve = self._reserve_bytes
        return self._deleted_bytes >= reserve // 2 and self._free_bytes() < reserve + reserve // 4

    def _take_for_erasure(self, now_s: float) -> PendingDeletes | None:
        """Begins an erasure if one is due, and returns its next range unless it has to pause."""
        if now_s < self._erase_from_s or self._free_bytes() < 2 * self._reserve_bytes:
            return None
        if self._erasure.next_key == KEYS_END:
            # A wall clock that was once far ahead must not postpone the erasure.
            if abs(self._wall_s() - self._erasure.began_s) < ERASURE_INTERVAL_S:
                return None
            self._erasure = Erasure(self._wall_s(), b"")
        return self._garbage.take_next_file(self._erasure.next_key)

    def _take_due(self, now_s: float) -> PendingDeletes | None:
        free = self._free_bytes()
        if free < self._reserve_bytes // 2:
            return None  # a compaction writes new files before it removes the old ones
        needs_space = free < 2 * self._reserve_bytes
        deletes = self._garbage.take_profitable(min(STEP_BYTES, free // 2), needs_space=needs_space)
        if deletes is None and self._should_sweep(now_s):
            return self._garbage.next_of_sweep(self._swept, min(STEP_BYTES, free // 2))
        if deletes is None and not needs_space and now_s >= self._spare_time_from_s:
            return self._garbage.take_for_spare_time()
        return deletes

    def _should_sweep(self, now_s: float) -> bool:
        """Begins a sweep if one is due, and returns whether one is under way."""
        if self._swept == KEYS_END and now_s >= self._sweep_check_s:
            self._sweep_check_s = now_s + SHRUNK_S_MIN
            freed, self.shrinkage.lowest = self.shrinkage.lowest, self.shrinkage.size
            if freed >= SWEEP_BYTES_MIN:
                self._garbage.set_files(self._engine.table_files())
                if self._garbage.begin_sweep(freed, self.shrinkage.growth):
                    self._swept, self.shrinkage = b"", Shrinkage(0)
                    self._deleted_bytes += freed
        return self._swept != KEYS_END


def free_bytes_at(path: str) -> int:
    """Returns the free space on the disk that holds `path`."""
    return shutil.disk_usage(path).free
