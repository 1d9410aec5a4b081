"""Ranges of the engine that are known to hold no keys, so that scans can jump over them.

RocksDB keeps a tombstone for each deleted key until a compaction removes it, and an iterator visits
every tombstone on its way. The head of a queue and the start of the expiry index collect them by
the thousand. The first scan that meets such a run records it here.

This is a cache: forgetting a range costs one slow scan, and never changes a result.

Compaction alone would have to rewrite whole files after every few thousand jobs of a queue.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from typing import Final

RANGES_MAX: Final = 4096
"""Beyond this number, the oldest range is forgotten."""
SPLITS_MAX: Final = 4
"""A put splits a range in two. After this many splits the pieces are forgotten, so that a range
that fills up again does not cost a scan one jump per key.
"""


class EmptyRanges:
    """A set of disjoint key ranges [start, end) that are known to be empty, so scans skip them."""

    def __init__(self) -> None:
        self._bounds: list[bytes] = []
        """Start, end, start, end, … in ascending order. A key is in a range if an odd number of
        bounds are at or below it."""
        self._splits: dict[bytes, int] = {}
        """The number of splits that produced each range, keyed by the range's start,
        oldest first."""

    def __len__(self) -> int:
        return len(self._splits)

    def add(self, start: bytes, end: bytes) -> None:
        """Records that the range has no keys, and merges it with the ranges that it touches."""
        if start >= end:
            return
        bounds = self._bounds
        first, last = bisect_left(bounds, start), bisect_right(bounds, end)
        if first % 2:
            start = bounds[first - 1]
        if last % 2:
            end = bounds[last]
        self._replace(first, last, [(start, end)], 0)

    def record_puts(self, keys: Iterable[bytes]) -> None:
        """Removes `keys` from the empty ranges, because they have values now."""
        bounds = self._bounds
        for key in keys:
            position = bisect_right(bounds, key)
            if position % 2:
                start, end = bounds[position - 1], bounds[position]
                splits = self._splits[start] + 1
                pieces = [(start, key), (key + b"\0", end)] if splits <= SPLITS_MAX else []
                self._replace(position, position, pieces, splits)

    def forget(self, start: bytes, end: bytes) -> None:
        """Forgets the ranges that overlap [start, end)."""
        self._replace(bisect_right(self._bounds, start), bisect_left(self._bounds, end), [], 0)

    def clear(self) -> None:
        """Forgets all ranges."""
        self._replace(0, len(self._bounds), [], 0)

    def first_gap(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Returns the first subrange of [start, end) that is not known to be empty.

        If there is none, the returned start is at or above the returned end.
        """
        bounds = self._bounds
        position = bisect_right(bounds, start)
        if position % 2:
            start = bounds[position]
            position += 1
        return start, min(end, bounds[position]) if position < len(bounds) else end

    def last_gap(self, start: bytes, end: bytes) -> tuple[bytes, bytes]:
        """Returns the last subrange of [start, end) that is not known to be empty.

        If there is none, the returned start is at or above the returned end.
        """
        bounds = self._bounds
        position = bisect_left(bounds, end)
        if position % 2:
            position -= 1
            end = bounds[position]
        return max(start, bounds[position - 1]) if position else start, end

    def gaps(self, start: bytes, end: bytes, count_max: int) -> list[tuple[bytes, bytes]]:
        """Returns the subranges of [start, end) that are not known to be empty.

        The last ones are merged, so that there are at most `count_max`.
        """
        parts: list[tuple[bytes, bytes]] = []
        end = self.last_gap(start, end)[1]
        while start < end:
            low, high = self.first_gap(start, end)
            start = high if len(parts) + 1 < count_max else end
            parts.append((low, start))
        return parts

    def _replace(
        self, first: int, last: int, ranges: list[tuple[bytes, bytes]], splits: int
    ) -> None:
        """Replaces the ranges between two positions in the list of bounds with `ranges`."""
        bounds = self._bounds
        first, last = first - first % 2, last + last % 2
        for start in bounds[first:last:2]:
            del self._splits[start]
        added: list[bytes] = []
        for start, end in ranges:
            if start < end:
                added += (start, end)
                self._splits[start] = splits
        bounds[first:last] = added
        if len(self._splits) > RANGES_MAX:
            oldest = bisect_right(bounds, next(iter(self._splits)))
            self._replace(oldest, oldest, [], 0)
