"""Ranges of keys that callers want, and who wants a key.

All keys of a range begin with the same bytes. By these a key finds the few ranges that may have it,
however many there are.

Callers come back after each event, so coming and going has to be quick. Clients look up more often
than their watches come and go: their index, `kvstore/client/watch/key_index.py`, is quick at that.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final, Generic, TypeVar

SHARED_BYTES_MAX: Final = 64
"""No more is looked at, so a key is looked up at most so many times, and once more."""

T = TypeVar("T")


class KeyRanges:
    """Ranges of keys, disjoint and in order: from a start, which is included, up to an end, which
    is not. None: to the last key. Without any range: all keys."""

    __slots__ = ("_ends", "_starts", "beginnings")

    def __init__(self, ranges: Sequence[tuple[bytes, bytes | None]]) -> None:
        self._starts = [start for start, _end in ranges]
        self._ends = [end for _start, end in ranges]
        self.beginnings: Final = tuple(dict.fromkeys(shared(*each) for each in ranges)) or (b"",)
        """Every key in them begins with one of these."""

    @property
    def are_all(self) -> bool:
        """Whether they have every key."""
        return not self._starts or (self._starts[0] == b"" and self._ends[0] is None)

    def has(self, key: bytes) -> bool:
        """Whether `key` is in one of them."""
        if not self._starts:
            return True
        place = bisect_right(self._starts, key) - 1
        if place < 0:
            return False
        end = self._ends[place]
        return end is None or key < end


def shared(start: bytes, end: bytes | None) -> bytes:
    """What all keys from `start` up to `end`, which is later, begin with."""
    if end is None:
        return b""
    size = min(len(start), len(end), SHARED_BYTES_MAX)
    difference = int.from_bytes(start[:size]) ^ int.from_bytes(end[:size])
    length = size - (difference.bit_length() + 7) // 8
    # Of the prefix "ab" the range ends at "ac": all its keys begin with "ab", not only with "a".
    if length < size and end[length:] == bytes((start[length] + 1,)):
        length += 1
    return start[:length]


class Wishes(Generic[T]):
    """Who wants which keys."""

    def __init__(self) -> None:
        self._of: dict[bytes, dict[T, None]] = {}
        # How many beginnings there are of each length.
        self._lengths: dict[int, int] = {}

    def add(self, who: T, beginnings: Iterable[bytes]) -> None:
        """From now on `who` may want keys that begin so."""
        for beginning in beginnings:
            wanting = self._of.get(beginning)
            if wanting is None:
                wanting = self._of[beginning] = {}
                self._lengths[len(beginning)] = self._lengths.get(len(beginning), 0) + 1
            wanting[who] = None

    def remove(self, who: T, beginnings: Iterable[bytes]) -> None:
        """Takes back what was added."""
        for beginning in beginnings:
            wanting = self._of[beginning]
            del wanting[who]
            if wanting:
                continue
            del self._of[beginning]
            length = len(beginning)
            self._lengths[length] -= 1
            if not self._lengths[length]:
                del self._lengths[length]

    def of(self, key: bytes) -> list[T]:
        """Who may want `key`; somebody may be named more than once."""
        found: list[T] = []
        for length in self._lengths:
            if length <= len(key):
                found += self._of.get(key[:length], ())
        return found
