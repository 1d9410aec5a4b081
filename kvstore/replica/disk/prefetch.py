"""Has threads read records from a slow disk, so that the event loop finds them in the block cache.

The threads' results are discarded. The work that needs the records reads them again on the event
loop, from whatever state the replica has by then. So a read that finishes after a write, an expiry,
a change of leader or a move cannot return an outdated record.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.replica.context import HostContext
from kvstore.replica.part import HostPart
from kvstore.system.histogram import Histogram

READER_THREADS: Final = 32
"""The limit on concurrent reads. A network volume serves about this many at the speed of one."""
_KEYS_PER_READ_MAX: Final = 8
"""A thread reads its keys one after another. It gets several only while many keys wait."""
_BYTES_IN_FLIGHT_MAX: Final = 8 << 20
"""Fewer keys are read at a time if their records are expected to be larger than this."""
_FEW_KEYS: Final = 32
"""Prefetches of at most this many keys have a queue of their own, and so overtake large ones."""
_ANY_SIZE: Final = 1 << 62


class Prefetch:
    """Engine keys that one request, or the next entries of one partition, wait for."""

    def __init__(
        self,
        keys: list[bytes],
        done: Callable[[int], None],
        is_wanted: Callable[[], bool],
        *,
        on_cached: Callable[[list[bytes]], None] | None = None,
        bytes_max: int = _ANY_SIZE,
    ) -> None:
        """`done` gets the number of the first keys that were read: all, unless their records exceed
        `bytes_max`. `on_cached` gets the keys in portions, as they are read. Neither is called once
        `is_wanted` returns False."""
        self.keys: Final = keys
        self.done: Final = done
        self.is_wanted: Final = is_wanted
        self.on_cached: Final = on_cached
        self.bytes_left = bytes_max
        self.started = 0
        """The number of keys that were given to threads."""
        self.in_flight = 0
        self.is_queued = True
        self.began_s = 0.0


class Prefetcher(HostPart):
    """Runs a node's prefetches in its reader threads, in order of arrival.

    The queues need no limit of their own: each prefetch belongs to an admitted request or to a
    partition.
    """

    def __init__(self, shared: HostContext) -> None:
        self._engine = shared.stores.engine
        self._readers = shared.stores.readers
        self._guard = shared.guard
        self._monotonic_s = shared.monotonic_s
        self._queues: deque[deque[Prefetch]] = deque([deque(), deque()])
        """The queue whose turn it is comes first."""
        self._small, self._large = self._queues
        self._reads = 0
        self._keys_in_flight = 0
        self._record_bytes = 0
        """The expected size of a record. It follows large records at once, and decays slowly."""
        self.keys_waiting = 0
        """The keys that are queued or being read."""
        self.keys_read = 0
        self.waits: Final = Histogram()
        """How long prefetches took, queueing included."""

    def start(self, prefetch: Prefetch) -> None:
        """Queues `prefetch`, which must have keys. Its callbacks run in later turns."""
        prefetch.began_s = self._monotonic_s()
        self.keys_waiting += len(prefetch.keys)
        (self._small if len(prefetch.keys) <= _FEW_KEYS else self._large).append(prefetch)
        self._start_reads()

    def close(self) -> None:
        """Drops the queued prefetches."""
        self._small.clear()
        self._large.clear()

    def _start_reads(self) -> None:
        keys_max = max(1, _BYTES_IN_FLIGHT_MAX // max(1, self._record_bytes))
        while (self._small or self._large) and self._reads < READER_THREADS:
            size = min(
                1 + self.keys_waiting // READER_THREADS,
                _KEYS_PER_READ_MAX,
                keys_max - self._keys_in_flight,
            )
            if size <= 0:
                return
            self._queues.rotate()
            queue = self._queues[0] or self._queues[1]
            prefetch = queue[0]
            if prefetch.is_wanted():
                self._start_read(prefetch, size)
                if prefetch.started < len(prefetch.keys):
                    continue
            self._dequeue(prefetch)

    def _start_read(self, prefetch: Prefetch, size: int) -> None:
        keys = prefetch.keys[prefetch.started : prefetch.started + size]
        prefetch.started += len(keys)
        prefetch.in_flight += 1
        self._reads += 1
        self._keys_in_flight += len(keys)
        self._readers.submit(
            partial(self._engine.prefetch, keys), partial(self._on_read, prefetch, keys)
        )

    def _dequeue(self, prefetch: Prefetch) -> None:
        """Removes `prefetch`, which has begun or is unwanted, and so heads its queue."""
        (self._small if len(prefetch.keys) <= _FEW_KEYS else self._large).popleft()
        prefetch.is_queued = False
        self.keys_waiting -= len(prefetch.keys) - prefetch.started

    def _on_read(self, prefetch: Prefetch, keys: list[bytes], outcome: int | BaseException) -> None:
        if self._guard.is_stopped:
            return
        # An error is ignored here. The read on the event loop meets it again, and handles it.
        size = 0 if isinstance(outcome, BaseException) else outcome
        self._record_bytes = max(size // len(keys), self._record_bytes * 15 // 16)
        self._reads -= 1
        self._keys_in_flight -= len(keys)
        self.keys_waiting -= len(keys)
        self.keys_read += len(keys)
        prefetch.in_flight -= 1
        prefetch.bytes_left -= size
        with self._guard:
            if prefetch.is_queued and prefetch.bytes_left < 0:
                self._dequeue(prefetch)
            if prefetch.on_cached is not None and prefetch.is_wanted():
                prefetch.on_cached(keys)
            self._start_reads()
            if not prefetch.is_queued and not prefetch.in_flight and prefetch.is_wanted():
                self.waits.observe(self._monotonic_s() - prefetch.began_s)
                prefetch.done(prefetch.started)
