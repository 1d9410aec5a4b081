"""Merges key ranges, and finds the subscribers of a key."""

from bisect import bisect_right
from collections.abc import Iterable

from kvstore.codec.key_ranges import KeyRange, merge_ranges
from kvstore.codec.scan import common_prefix_length


def covering_ranges(ranges: Iterable[KeyRange], at_most: int) -> tuple[KeyRange, ...]:
    """Returns sorted, disjoint ranges that cover all of `ranges`.

    To stay within `at_most` ranges, it closes the gaps between the neighbours with the longest
    common prefix.
    """
    found = merge_ranges(ranges)
    if len(found) <= at_most:
        return tuple(found)
    gaps = sorted(
        range(1, len(found)),
        key=lambda position: _gap_prefix_length(found[position - 1], found[position]),
    )
    firsts = [0, *sorted(gaps[: at_most - 1])]
    lasts = [*(position - 1 for position in firsts[1:]), len(found) - 1]
    return tuple(
        (found[first][0], found[last][1]) for first, last in zip(firsts, lasts, strict=True)
    )


def _gap_prefix_length(before: KeyRange, after: KeyRange) -> int:
    """Returns the length of the common prefix of the end of `before` and the start of `after`."""
    return common_prefix_length(before[1] or b"", after[0])


class SubscriberIndex[T]:
    """Finds the subscribers of a key by binary search."""

    def __init__(self) -> None:
        self._bounds = [b""]
        """Sorted boundaries. All keys between two of them have the same subscribers."""
        self._subscribers: list[tuple[T, ...]] = [()]
        """The subscribers of the interval that starts at each boundary."""

    def subscribers_of(self, key: bytes) -> tuple[T, ...]:
        """Returns the subscribers whose ranges contain `key`."""
        return self._subscribers[bisect_right(self._bounds, key) - 1]

    def add(self, subscriber: T, ranges: Iterable[KeyRange]) -> None:
        """Registers `subscriber` for `ranges`, which must be disjoint."""
        for start, end in ranges:
            for position in range(self._ensure_boundary(start), self._ensure_boundary(end)):
                self._subscribers[position] = (*self._subscribers[position], subscriber)

    def remove(self, subscriber: T, ranges: Iterable[KeyRange]) -> None:
        """Unregisters `subscriber` from the `ranges` for which it was added."""
        for start, end in ranges:
            first, last = self._ensure_boundary(start), self._ensure_boundary(end)
            for position in range(first, last):
                self._subscribers[position] = tuple(
                    [each for each in self._subscribers[position] if each is not subscriber]
                )
            for position in range(min(last, len(self._bounds) - 1), max(first, 1) - 1, -1):
                if self._subscribers[position] == self._subscribers[position - 1]:
                    del self._bounds[position], self._subscribers[position]

    def _ensure_boundary(self, key: bytes | None) -> int:
        """Returns the index of the boundary `key`, inserting it if missing. None is the end."""
        if key is None:
            return len(self._bounds)
        position = bisect_right(self._bounds, key)
        if self._bounds[position - 1] == key:
            return position - 1
        self._bounds.insert(position, key)
        self._subscribers.insert(position, self._subscribers[position - 1])
        return position
