"""Merges the pages of a scan's partitions in key order.

All rows up to the point where a partition needs its next page are sorted together, which is much
faster than passing each row through a heap.
"""

from bisect import bisect_left
from heapq import heappop, heappush
from operator import itemgetter
from typing import Any, Final

from kvstore.client.scan.scan_part import PartitionScan

MERGED_ROWS_MAX: Final = 4096
DEPTH_MIN: Final = 64
"""At most MERGED_ROWS_MAX rows are sorted at once, or this many of each partition if that is more.
With fewer, taking the rows would cost more than sorting them."""
_key_of: Final = itemgetter(0)

Row = tuple[bytes, bytes]
"""A key and its stored record. The record is empty in a keys-only scan."""


class _DescendingKey:
    """A key that sorts in descending order, for reverse scans."""

    __slots__ = ("key",)

    def __init__(self, key: bytes) -> None:
        self.key = key

    def __lt__(self, other: _DescendingKey) -> bool:
        return self.key > other.key


class RowMerger:
    """Takes the rows of several partitions in key order, and has them fetch pages as needed."""

    def __init__(self, parts: list[PartitionScan], reverse: bool) -> None:
        self._parts = parts
        self._reverse = reverse
        self._depth = max(DEPTH_MIN, MERGED_ROWS_MAX // (len(parts) + 1))
        self._changed = list(range(len(parts)))
        """The positions in `_parts` of the partitions that `_heads` and `_stops` do not cover."""
        self._heads: list[tuple[Any, int]] = []
        """A heap of each partition's next key and position."""
        self._stops: dict[int, bytes] = {}
        """By position, the last key that can be taken now, unless that is the partition's last."""

    async def next_rows(self) -> list[Row]:
        """Returns the next rows, or none at the end. Raises the error of a page that is needed."""
        changed, self._changed = self._changed, []
        for position in changed:
            part = self._parts[position]
            if part.has_more_pages and not part.keys:
                await part.next_page()
            if keys := part.keys:
                head: Any = _DescendingKey(keys[0]) if self._reverse else keys[0]
                heappush(self._heads, (head, position))
                if part.has_more_pages or len(keys) > self._depth:
                    self._stops[position] = keys[min(len(keys), self._depth) - 1]
        return self._take_rows()

    def _take_rows(self) -> list[Row]:
        heads, stops = self._heads, self._stops
        is_beyond: Any = None
        if stops:
            is_beyond = max(stops.values()).__gt__ if self._reverse else min(stops.values()).__lt__
        rows: list[Row] = []
        while heads:
            position = heads[0][1]
            part = self._parts[position]
            count = bisect_left(part.keys, True, key=is_beyond) if is_beyond else len(part.keys)
            if not count:
                break
            heappop(heads)
            rows += zip(part.keys[:count], part.records, strict=False)
            del part.keys[:count], part.records[:count]
            if stops.pop(position, None) is not None or part.keys:
                self._changed.append(position)
        rows.sort(key=_key_of, reverse=self._reverse)
        return rows
