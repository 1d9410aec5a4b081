"""An engine that keeps its writes in memory, on top of a point-in-time view of another engine.

It shows what a replica would hold after applying more of its log, and leaves the replica unchanged.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence

from kvstore.cluster.errors import InvariantViolation
from kvstore.server.storage.engine.engine import (
    EnginePage,
    EngineView,
    ShortScan,
    WriteBatch,
    no_short_scan,
)


class _Batch:
    """Implements `WriteBatch`."""

    def __init__(self) -> None:
        self.changes: list[tuple[bytes, bytes | None, bytes | None]] = []
        """The key, its value or None for a delete, and the end of a deleted range or None."""
        self._bytes = 0

    def put(self, key: bytes, value: bytes, /) -> None:
        self.changes.append((key, value, None))
        self._bytes += len(key) + len(value)

    def delete(self, key: bytes, size: int | None = 0, /) -> None:
        self.changes.append((key, None, None))
        self._bytes += len(key)

    def delete_range(self, start: bytes, end: bytes, size: int | None = None, /) -> None:
        if start > end:
            raise ValueError("the range ends before its start")
        self.changes.append((start, None, end))
        self._bytes += len(start) + len(end)

    def count_growth(self, total: int, by_overwrites: int, /) -> None:
        """Does nothing, because this engine has no files to compact."""

    def __len__(self) -> int:
        return len(self.changes)


class OverlayEngine:
    """Implements `Engine` for the keys in start ≤ key < end. Other keys are absent."""

    def __init__(self, base: EngineView, start: bytes, end: bytes) -> None:
        """`base` must cover the range. `close` closes it."""
        self._base = base
        self._start = start
        self._end = end
        self._changed: dict[bytes, bytes | None] = {}
        self._sorted: list[bytes] = []
        """The keys of `_changed`. New keys are appended, and sorted before the next scan."""
        self._is_sorted = True
        self._bytes = 0

    def get_many(self, keys: list[bytes]) -> list[bytes | None]:
        """Implements `Engine.get_many`."""
        return [self._changed[key] if key in self._changed else self._stored(key) for key in keys]

    @property
    def read_s(self) -> float:
        """0: this engine does not time its reads."""
        return 0.0

    @property
    def is_disk_slow(self) -> bool:
        """False: this engine does not time its reads."""
        return False

    def timed[T](self, work: Callable[[], T]) -> T:
        """Implements `Engine.timed`, without counting any time."""
        return work()

    def uncached(self, prefix: bytes, keys: Sequence[bytes]) -> list[bytes]:
        """Returns no keys: nothing can be read ahead from a view."""
        return []

    def prefetch(self, keys: list[bytes]) -> int:
        """Reads nothing, and returns 0."""
        return 0

    def _stored(self, key: bytes) -> bytes | None:
        if not self._start <= key < self._end:
            return None
        page = self._base.scan(key, key + b"\0", limit=1, bytes_max=0)
        return page.values[0] if page.keys else None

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
        """Implements `Engine.scan`."""
        low, high = max(start, self._start), self._end if end is None else min(end, self._end)
        keys: list[bytes] = []
        values: list[bytes] = []
        size = 0
        while low < high:
            rows, edge = self._merged_page(low, high, limit + 1, bytes_max, reverse)
            for key, value in rows:
                size += len(key) + (0 if keys_only else len(value))
                if keys and (len(keys) == limit or size > bytes_max):
                    return EnginePage(keys, [] if keys_only else values, True)
                keys.append(key)
                values.append(value)
            low, high = (low, edge) if reverse else (edge, high)
        return EnginePage(keys, [] if keys_only else values, False)

    def _merged_page(
        self, low: bytes, high: bytes, limit: int, bytes_max: int, reverse: bool
    ) -> tuple[list[tuple[bytes, bytes]], bytes]:
        """Returns the first rows in low ≤ key < high, and the bound at which the rest begins."""
        page = self._base.scan(low, high, limit=limit, bytes_max=bytes_max, reverse=reverse)
        if page.more:
            low, high = (page.keys[-1], high) if reverse else (low, page.keys[-1] + b"\0")
        if not self._is_sorted:
            self._sorted.sort()
            self._is_sorted = True
        first, last = bisect_left(self._sorted, low), bisect_left(self._sorted, high)
        if last - first > limit:
            first, last = (last - limit, last) if reverse else (first, first + limit)
            low, high = (self._sorted[first], high) if reverse else (low, self._sorted[last])
        merged: dict[bytes, bytes | None] = {
            key: value
            for key, value in zip(page.keys, page.values, strict=True)
            if low <= key < high
        }
        for key in self._sorted[first:last]:
            merged[key] = self._changed[key]
        rows = [(key, value) for key, value in merged.items() if value is not None]
        return sorted(rows, reverse=reverse), low if reverse else high

    def view(self, start: bytes, end: bytes) -> EngineView:
        """Implements `Engine.view`, provided that nothing is written while the view is open."""
        return _View(self, start, end)

    def new_batch(self) -> WriteBatch:
        """Implements `Engine.new_batch`."""
        return _Batch()

    def write(self, batch: WriteBatch) -> None:
        """Implements `Engine.write`."""
        if not isinstance(batch, _Batch):
            raise InvariantViolation("the batch belongs to another engine")
        for key, value, end in batch.changes:
            if end is None:
                self._set(key, value)
            else:
                self._delete_range(key, end)

    def _set(self, key: bytes, value: bytes | None) -> None:
        if key not in self._changed:
            self._sorted.append(key)
            self._is_sorted = False
            self._bytes += len(key)
        self._bytes += len(value or b"") - len(self._changed.get(key) or b"")
        self._changed[key] = value

    def _delete_range(self, start: bytes, end: bytes) -> None:
        while keys := self.scan(start, end, limit=4096, bytes_max=1 << 20, keys_only=True).keys:
            for key in keys:
                self._set(key, None)
            start = keys[-1] + b"\0"

    def flush(self) -> None:
        """Does nothing: the writes are never durable."""

    def short_scans(self) -> ShortScan:
        """Implements `Engine.short_scans`."""
        return no_short_scan

    def approximate_bytes(self) -> int:
        """Returns the size of the keys and values that are held in memory."""
        return self._bytes

    def int_property(self, _name: str, /) -> int:
        """Returns 0: this engine has no properties."""
        return 0

    def close(self) -> None:
        """Closes the underlying view. Idempotent."""
        self._base.close()


class _View:
    """Implements `EngineView`."""

    def __init__(self, engine: OverlayEngine, start: bytes, end: bytes) -> None:
        self._engine = engine
        self._start = start
        self._end = end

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
        return self._engine.scan(
            max(start, self._start),
            self._end if end is None else end,
            limit=limit,
            bytes_max=bytes_max,
            keys_only=keys_only,
            reverse=reverse,
        )

    def close(self) -> None:
        """Does nothing: the view holds no resource."""
