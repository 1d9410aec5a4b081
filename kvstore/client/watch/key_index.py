"""Merges key ranges, and finds the subscribers of a key."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Generic, TypeVar

from kvstore.codec.key_ranges import KeyRange, common_prefix_length, merged

T = TypeVar("T")


def united(ranges: Iterable[KeyRange], at_most: int) -> tuple[KeyRange, ...]:
    """Returns sorted, disjoint ranges that cover all of `ranges`.

    To stay within `at_most` ranges, it closes the gaps between the neighbours with the longest
    common prefix.
    """
    found = merged(ranges)
    if len(found) <= at_most:
        return tuple(found)
    gaps = sorted(range(1, len(found)), key=lambda place: _likeness(found[place - 1], found[place]))
    first_places = [0, *sorted(gaps[: at_most - 1])]
    last_places = [*(place - 1 for place in first_places[1:]), len(found) - 1]
    return tuple(
        (found[first][0], found[last][1])
        for first, last in zip(first_places, last_places, strict=True)
    )


def _likeness(before: KeyRange, after: KeyRange) -> int:
    """Returns the length of the common prefix of the end of `before` and the start of `after`."""
    return common_prefix_length(before[1] or b"", after[0])


class KeyIndex(Generic[T]):
    """Finds the subscribers of a key by binary search."""

    def __init__(self) -> None:
        self._bounds = [b""]
        """Sorted boundaries. All keys between two of them have the same subscribers."""
        self._found: list[tuple[T, ...]] = [()]
        """The subscribers of the interval that starts at each boundary."""

    def at(self, key: bytes) -> tuple[T, ...]:
        """Returns the subscribers whose ranges contain `key`."""
        return self._found[bisect_right(self._bounds, key) - 1]

    def add(self, subscriber: T, ranges: Iterable[KeyRange]) -> None:
        """Registers `subscriber` for `ranges`, which must be disjoint."""
        for start, end in ranges:
            for place in range(self._cut(start), self._cut(end)):
                self._found[place] = (*self._found[place], subscriber)

    def remove(self, subscriber: T, ranges: Iterable[KeyRange]) -> None:
        """Unregisters `subscriber` from the `ranges` for which it was added."""
        for start, end in ranges:
            first, last = self._cut(start), self._cut(end)
            for place in range(first, last):
                self._found[place] = tuple(
                    [each for each in self._found[place] if each is not subscriber]
                )
            for place in range(min(last, len(self._bounds) - 1), max(first, 1) - 1, -1):
                if self._found[place] == self._found[place - 1]:
                    del self._bounds[place], self._found[place]

    def _cut(self, key: bytes | None) -> int:
        """Returns the index of the boundary `key`, inserting it if missing. None is the end."""
        if key is None:
            return len(self._bounds)
        place = bisect_right(self._bounds, key)
        if self._bounds[place - 1] == key:
            return place - 1
        self._bounds.insert(place, key)
        self._found.insert(place, self._found[place - 1])
        return place
