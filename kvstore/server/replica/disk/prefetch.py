"""Has threads read records from a slow disk, so that the event loop finds them in the block cache.

The threads' results are discarded. The work that needs the records reads them again on the event
loop, from whatever state the replica has by then. So a read that finishes after a write, an expiry,
a change of leader or a move cannot return an outdated record.

A fast disk is read without threads, which costs less.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.codec.limits import KEYS_PER_READ_MAX
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.storage.engine.disk_latency import SLOW_READ_S
from kvstore.system.histogram import Histogram

READER_THREADS: Final = 32
"""The limit on concurrent reads. A network volume serves about this many at the speed of one."""
_KEYS_PER_READ_MAX: Final = 16
"""A thread reads its keys one after another. It gets several only while many keys wait,
or while the node is busy."""
_READ_TO_HANDOVER: Final = 3
"""A thread gets enough keys to read for this many times as long as the handover to it and back
takes. So a node that is short of processor time spends less of it on switching threads."""
_AVERAGE_WEIGHT: Final = 1 / 16
_BYTES_IN_FLIGHT_MAX: Final = 8 << 20
"""Fewer keys are read at a time if their records are expected to be larger than this."""
_READS_IN_FLIGHT_MAX: Final = 4
"""With a raised limit on values, all threads together read this many times `keys_per_read`."""
_URGENT_KEYS_MAX: Final = 128
"""A prefetch is urgent if a caller waits for it, and it has at most this many keys."""
_URGENT_THREADS: Final = 12
"""The threads that only urgent prefetches use, so that these never wait behind others."""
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
        is_awaited: bool = True,
    ) -> None:
        """`done` gets the number of the first keys that were read: all, unless their records exceed
        `bytes_max`. `on_cached` gets the keys in portions, as they are read. Neither is called once
        `is_wanted` returns False. `is_awaited` says that a caller waits for the keys."""
        self.keys: Final = keys
        self.done: Final = done
        self.is_wanted: Final = is_wanted
        self.on_cached: Final = on_cached
        self.is_urgent: Final = is_awaited and len(keys) <= _URGENT_KEYS_MAX
        self.bytes_left = bytes_max
        self.started = 0
        """The number of keys that were given to threads."""
        self.in_flight = 0
        self.is_queued = True
        self.began_s = 0.0


class _Queue:
    """Prefetches in order of arrival, and the threads that they use."""

    def __init__(self, reads_max: int) -> None:
        self.prefetches: Final[deque[Prefetch]] = deque()
        self.reads_max: Final = reads_max
        self.reads = 0
        self.keys = 0
        """The keys that are queued or being read."""

    @property
    def may_read(self) -> bool:
        return bool(self.prefetches) and self.reads < self.reads_max


class Prefetcher(HostPart):
    """Runs a node's prefetches in its reader threads. Urgent ones take turns with the others.

    The queues need no limit of their own: each prefetch belongs to an admitted request or to a
    partition.
    """

    def __init__(self, shared: HostContext) -> None:
        self._shared = shared
        self._engine = shared.stores.engine
        self._readers = shared.stores.readers
        self._guard = shared.guard
        self._monotonic_s = shared.monotonic_s
        self._urgent = _Queue(READER_THREADS)
        self._others = _Queue(READER_THREADS - _URGENT_THREADS)
        self._turns = deque([self._urgent, self._others])
        """The queue whose turn it is comes first."""
        self._keys_in_flight = 0
        self._record_bytes = 0
        """The expected size of a record. It follows large records at once, and decays slowly."""
        self._key_s = 0.0
        """The moving average of the time in which a thread reads one key."""
        self._handover_s = 0.0
        """The moving average of the time that a read spends outside its thread."""
        self.keys_read = 0
        self.waits: Final = Histogram()
        """How long prefetches took, queueing included."""

    @property
    def keys_waiting(self) -> int:
        """The number of keys that are queued or being read."""
        return self._urgent.keys + self._others.keys

    def start(self, prefetch: Prefetch) -> None:
        """Queues `prefetch`, which must have keys. Its callbacks run in later turns."""
        prefetch.began_s = self._monotonic_s()
        queue = self._queue_of(prefetch)
        queue.keys += len(prefetch.keys)
        queue.prefetches.append(prefetch)
        self._start_reads()

    def close(self) -> None:
        """Drops the queued prefetches."""
        self._urgent.prefetches.clear()
        self._others.prefetches.clear()

    def _queue_of(self, prefetch: Prefetch) -> _Queue:
        return self._urgent if prefetch.is_urgent else self._others

    def _start_reads(self) -> None:
        keys_max = max(1, _BYTES_IN_FLIGHT_MAX // max(1, self._record_bytes))
        if self._shared.keys_per_read < KEYS_PER_READ_MAX:  # the next records may be far larger
            keys_max = min(keys_max, _READS_IN_FLIGHT_MAX * self._shared.keys_per_read)
        extra_keys = int(_READ_TO_HANDOVER * self._handover_s / max(self._key_s, SLOW_READ_S))
        while self._urgent.reads + self._others.reads < READER_THREADS:
            queue = self._turns[0] if self._turns[0].may_read else self._turns[1]
            size = min(
                1 + queue.keys // queue.reads_max + extra_keys,
                _KEYS_PER_READ_MAX,
                keys_max - self._keys_in_flight,
            )
            if size <= 0 or not queue.may_read:
                return
            self._turns.rotate()
            prefetch = queue.prefetches[0]
            if prefetch.is_wanted():
                self._start_read(prefetch, size)
                if prefetch.started < len(prefetch.keys):
                    continue
            self._dequeue(prefetch)

    def _start_read(self, prefetch: Prefetch, size: int) -> None:
        keys = prefetch.keys[prefetch.started : prefetch.started + size]
        prefetch.started += len(keys)
        prefetch.in_flight += 1
        self._queue_of(prefetch).reads += 1
        self._keys_in_flight += len(keys)
        self._readers.submit(
            partial(self._read, keys), partial(self._on_read, prefetch, keys, self._monotonic_s())
        )

    def _read(self, keys: list[bytes]) -> tuple[int, float]:
        """Runs in a thread. Returns the size of the records, and the duration of the read."""
        began_s = self._monotonic_s()
        return self._engine.prefetch(keys), self._monotonic_s() - began_s

    def _dequeue(self, prefetch: Prefetch) -> None:
        """Removes `prefetch`, which has begun or is unwanted, and so heads its queue."""
        queue = self._queue_of(prefetch)
        queue.prefetches.popleft()
        queue.keys -= len(prefetch.keys) - prefetch.started
        prefetch.is_queued = False

    def _on_read(
        self,
        prefetch: Prefetch,
        keys: list[bytes],
        submitted_s: float,
        outcome: tuple[int, float] | BaseException,
    ) -> None:
        if self._guard.is_stopped:
            return
        # An error is ignored here. The read on the event loop meets it again, and handles it.
        size, took_s = (0, 0.0) if isinstance(outcome, BaseException) else outcome
        handover_s = max(0.0, self._monotonic_s() - submitted_s - took_s)
        self._handover_s += (handover_s - self._handover_s) * _AVERAGE_WEIGHT
        self._key_s += (took_s / len(keys) - self._key_s) * _AVERAGE_WEIGHT
        self._record_bytes = max(size // len(keys), self._record_bytes * 15 // 16)
        queue = self._queue_of(prefetch)
        queue.reads -= 1
        queue.keys -= len(keys)
        self._keys_in_flight -= len(keys)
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
