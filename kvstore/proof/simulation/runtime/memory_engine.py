"""The in-memory engine: for tests and simulation, and the reference for the RocksDB engine."""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Sequence
from threading import Lock
from typing import Self

from kvstore.errors import CorruptionError, InvariantViolation
from kvstore.server.storage.engine.engine import EnginePage, ShortScan, WriteBatch, no_short_scan

_ENTRY_BYTES = 24


class MemoryBatch:
    """Implements `WriteBatch` as a list of (key, value), (key, None) and (start, end, None)."""

    __slots__ = ("changes", "written")

    def __init__(self) -> None:
        self.changes: list[tuple[bytes, bytes | None] | tuple[bytes, bytes, None]] = []
        self.written = False

    def put(self, key: bytes, value: bytes, /) -> None:
        """Adds a put to the batch."""
        self.changes.append((key, value))

    def delete(self, key: bytes, size: int | None = 0, /) -> None:
        """Adds a delete to the batch."""
        self.changes.append((key, None))

    def delete_range(self, start: bytes, end: bytes, size: int | None = None, /) -> None:
        """Adds the deletion of the keys from `start` up to, but excluding, `end`."""
        if start > end:
            raise ValueError(f"range {start!r} to {end!r} ends before it starts")
        self.changes.append((start, end, None))

    def count_growth(self, total: int, by_overwrites: int, /) -> None:
        """Does nothing, because this engine has no files to compact."""

    def __len__(self) -> int:
        return len(self.changes)


class MemoryView:
    """A point-in-time snapshot of a key range. Implements `EngineView` by copying the range."""

    def __init__(self, engine: MemoryEngine, start: bytes, end: bytes) -> None:
        self._engine = engine
        self._copy: MemoryEngine | None = MemoryEngine()
        page = engine.scan(start, end, limit=1 << 60, bytes_max=1 << 60)
        batch = self._copy.new_batch()
        for key, value in zip(page.keys, page.values, strict=True):
            batch.put(key, value)
        self._copy.write(batch)

    def scan(
        self,
        start: bytes,
        end: bytes | None = None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        """Returns a page of the keys as they were when this engine snapshot was created."""
        self._engine.check_open()
        if self._copy is None:
            raise InvariantViolation("a view was used after it was closed")
        return self._copy.scan(
            start, end, limit=limit, bytes_max=bytes_max, keys_only=keys_only, reverse=reverse
        )

    def close(self) -> None:
        """Releases the copy."""
        self._copy = None


class MemoryEngine:
    """Implements `Engine` with a dict and a sorted list of its keys.

    Unflushed writes are not durable: `after_crash` returns the engine that a restart would find.
    """

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self._durable: dict[bytes, bytes] = {}
        self._lock = Lock()  # flush runs in its own thread and must not see half a batch
        self._closed = False
        self._corrupt_keys: dict[bytes, None] = {}
        self.read_s = 0.0
        self.is_disk_slow = False
        self.is_inspected = False
        """While set, reads ignore bit rot, because a checker is reading."""

    def corrupt_key(self, choice: int) -> bool:
        """Corrupts one flushed key, selected by `choice`, until that key is written again.

        Returns False if there is no such key.
        """
        keys = sorted(self._durable.keys() & self._values.keys())
        if keys:
            self._corrupt_keys[keys[choice % len(keys)]] = None
        return bool(keys)

    @property
    def has_bit_rot(self) -> bool:
        """Whether any corrupt key has not been written again."""
        return bool(self._corrupt_keys)

    def repair(self) -> None:
        """Repairs all bit rot."""
        self._corrupt_keys.clear()

    def _check_intact(self, keys: Iterable[bytes]) -> None:
        if not self.is_inspected:
            for key in keys:
                if key in self._corrupt_keys:
                    raise CorruptionError(f"the engine is damaged: block checksum of key {key!r}")

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Returns the value of each key, or None where it is missing."""
        self.check_open()
        if self._corrupt_keys:
            self._check_intact(keys)
        return list(map(self._values.get, keys))

    def timed[T](self, work: Callable[[], T]) -> T:
        """Implements `Engine.timed`, without counting any time."""
        return work()

    def uncached(self, prefix: bytes, keys: Sequence[bytes]) -> list[bytes]:
        """Returns no keys: all are in memory."""
        return []

    def prefetch(self, keys: list[bytes]) -> int:
        """Returns the size of the values of `keys`."""
        return sum(len(value or b"") for value in MemoryEngine.get_many(self, keys))

    def scan(
        self,
        start: bytes,
        end: bytes | None,
        *,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
    ) -> EnginePage:
        """Returns a page of the keys from `start` up to `end`, within `limit` and `bytes_max`."""
        self.check_open()
        low = bisect_left(self._keys, start)
        high = len(self._keys) if end is None else bisect_left(self._keys, end)
        positions = range(high - 1, low - 1, -1) if reverse else range(low, high)
        if self._corrupt_keys:
            self._check_intact(self._keys[position] for position in positions[:limit])
        keys: list[bytes] = []
        values: list[bytes] = []
        size = 0
        for position in positions:
            key = self._keys[position]
            value = b"" if keys_only else self._values[key]
            size += len(key) + len(value)
            if keys and (len(keys) == limit or size > bytes_max):
                return EnginePage(keys, values, more=True)
            keys.append(key)
            if not keys_only:
                values.append(value)
        return EnginePage(keys, values, more=False)

    def view(self, start: bytes, end: bytes) -> MemoryView:
        """Returns a point-in-time view of the keys from `start` up to `end`."""
        self.check_open()
        return MemoryView(self, start, end)

    def new_batch(self) -> MemoryBatch:
        """Returns an empty batch."""
        return MemoryBatch()

    def write(self, batch: WriteBatch) -> None:
        """Applies `batch` atomically. It is not durable until the next `flush`."""
        self.check_open()
        if not isinstance(batch, MemoryBatch):
            raise TypeError("a batch is written by the engine that made it")
        if batch.written:
            raise InvariantViolation("a batch is written once")
        batch.written = True
        with self._lock:
            for change in batch.changes:
                if len(change) == 3:
                    self._remove_range(change[0], change[1])
                elif change[1] is None:
                    self._remove(change[0])
                else:
                    if change[0] not in self._values:
                        insort(self._keys, change[0])
                    self._values[change[0]] = change[1]
                    self._corrupt_keys.pop(change[0], None)

    def flush(self) -> None:
        """Makes all writes so far survive `after_crash`."""
        self.check_open()
        with self._lock:
            self._durable = self._values.copy()

    def short_scans(self) -> ShortScan:
        """Implements `Engine.short_scans`."""
        return no_short_scan

    def approximate_bytes(self) -> int:
        """Returns the approximate size of the data."""
        self.check_open()
        return sum(_ENTRY_BYTES + len(key) + len(value) for key, value in self._values.items())

    def int_property(self, _name: str, /) -> int:
        """Returns 0: this engine has none of RocksDB's statistics."""
        return 0

    def close(self) -> None:
        """Closes the engine without flushing it."""
        self._closed = True

    def after_crash(self) -> Self:
        """Returns a new engine with the contents as of the last `flush`."""
        engine = type(self)()
        engine._values = self._durable.copy()
        engine._durable = self._durable.copy()
        engine._keys = sorted(engine._values)
        engine._corrupt_keys = dict.fromkeys(
            key for key in self._corrupt_keys if key in engine._values
        )
        return engine

    def _remove(self, key: bytes) -> None:
        if self._values.pop(key, None) is not None:
            del self._keys[bisect_left(self._keys, key)]

    def _remove_range(self, start: bytes, end: bytes) -> None:
        low, high = bisect_left(self._keys, start), bisect_left(self._keys, end)
        for key in self._keys[low:high]:
            del self._values[key]
        del self._keys[low:high]

    def check_open(self) -> None:
        """Raises InvariantViolation after `close`."""
        if self._closed:
            raise InvariantViolation("the engine was used after it was closed")
