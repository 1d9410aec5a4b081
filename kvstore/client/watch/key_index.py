"""Merges key ranges, and finds the subscribers of a key."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Final, Generic, TypeVar

T = TypeVar("T")

KeyRange = tuple[bytes, bytes | None]
"""The keys with start ≤ key < end. An end of None means no upper bound."""

_START: Final = itemgetter(0)


def united(ranges: Iterable[KeyRange], at_most: int) -> tuple[KeyRange, ...]:
    """Returns sorted, disjoint ranges that cover all of `ranges`.

    To stay within `at_most` ranges, it closes the gaps between the neighbours with the longest
    common prefix.
    """
    found: list[KeyRange] = []
    for start, end in sorted(ranges, key=_START):
        if found and _reaches(found[-1][1], start):
            first, last = found[-1]
            found[-1] = (first, None if end is None or last is None else max(last, end))
        else:
            found.append((start, end))
    if len(found) <= at_most:
        return tuple(found)
    gaps = sorted(range(1, len(found)), key=lambda place: _likeness(found[place - 1], found[place]))
    first_places = [0, *sorted(gaps[: at_most - 1])]
    last_places = [*(place - 1 for place in first_places[1:]), len(found) - 1]
    return tuple(
        (found[first][0], found[last][1])
        for first, last in zip(first_places, last_places, strict=True)
    )


def _reaches(end: bytes | None, start: bytes) -> bool:
    return end is None or start <= end


def _likeness(before: KeyRange, after: KeyRange) -> int:
    """Returns the length of the common prefix of the end of `before` and the start of `after`."""
    one, other = before[1] or b"", after[0]
    size = min(len(one), len(other))
    difference = int.from_bytes(one[:size]) ^ int.from_bytes(other[:size])
    return size - (difference.bit_length() + 7) // 8


def are_within(ranges: Iterable[KeyRange], wide: Sequence[KeyRange]) -> bool:
    """Returns whether the sorted, disjoint ranges `wide` cover all of `ranges`."""
    return all(_is_within(each, wide) for each in ranges)


def _is_within(wanted: KeyRange, wide: Sequence[KeyRange]) -> bool:
    place = bisect_right(wide, wanted[0], key=_START) - 1
    if place < 0:
        return False
    end = wide[place][1]
    return end is None or (wanted[1] is not None and wanted[1] <= end)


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
