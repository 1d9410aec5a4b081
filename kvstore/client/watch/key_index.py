"""Ranges of keys: as few as will do, and who is interested in a key."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Final, Generic, TypeVar

T = TypeVar("T")

KeyRange = tuple[bytes, bytes | None]
"""start ≤ key < end; None: to the last key."""

_START: Final = itemgetter(0)


def united(ranges: Iterable[KeyRange], at_most: int) -> tuple[KeyRange, ...]:
    """Disjoint ranges in order that hold all of `ranges`.

    If those would be more than `at_most`, they also hold what lies between neighbours whose names
    have most in common.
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
    """With how many equal bytes the end of one and the start of the other begin."""
    one, other = before[1] or b"", after[0]
    size = min(len(one), len(other))
    difference = int.from_bytes(one[:size]) ^ int.from_bytes(other[:size])
    return size - (difference.bit_length() + 7) // 8


def are_within(ranges: Iterable[KeyRange], wide: Sequence[KeyRange]) -> bool:
    """Whether `wide`, which are disjoint and in order, hold all of `ranges`."""
    return all(_is_within(each, wide) for each in ranges)


def _is_within(wanted: KeyRange, wide: Sequence[KeyRange]) -> bool:
    place = bisect_right(wide, wanted[0], key=_START) - 1
    if place < 0:
        return False
    end = wide[place][1]
    return end is None or (wanted[1] is not None and wanted[1] <= end)


class KeyIndex(Generic[T]):
    """Finds those who are interested in a key, without trying each."""

    def __init__(self) -> None:
        self._bounds = [b""]
        """Between two of them, all keys interest the same ones."""
        self._found: list[tuple[T, ...]] = [()]
        """From each bound on."""

    def at(self, key: bytes) -> tuple[T, ...]:
        """Those who are interested in `key`."""
        return self._found[bisect_right(self._bounds, key) - 1]

    def add(self, who: T, ranges: Iterable[KeyRange]) -> None:
        """From now on `who` is interested in `ranges`, which are disjoint."""
        for start, end in ranges:
            for place in range(self._cut(start), self._cut(end)):
                self._found[place] = (*self._found[place], who)

    def remove(self, who: T, ranges: Iterable[KeyRange]) -> None:
        """Takes back what was added."""
        for start, end in ranges:
            first, last = self._cut(start), self._cut(end)
            for place in range(first, last):
                self._found[place] = tuple([each for each in self._found[place] if each is not who])
            for place in range(min(last, len(self._bounds) - 1), max(first, 1) - 1, -1):
                if self._found[place] == self._found[place - 1]:
                    del self._bounds[place], self._found[place]

    def _cut(self, key: bytes | None) -> int:
        """The place of the bound `key`, made where missing; None: behind all."""
        if key is None:
            return len(self._bounds)
        place = bisect_right(self._bounds, key)
        if self._bounds[place - 1] == key:
            return place - 1
        self._bounds.insert(place, key)
        self._found.insert(place, self._found[place - 1])
        return place
