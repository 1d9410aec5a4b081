"""The set of keys that a user may read or write, defined by prefixes."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final

from kvstore.codec.scan import after_prefix

_LEAST_KEY: Final = b"\0"
"""The smallest possible key, since keys are never empty. Clients read the empty range below this
key to learn a partition's progress."""


class KeyRangeSet:
    """The keys that have one of the given prefixes. The empty prefix covers all keys.

    The keys are stored as sorted ranges that neither touch nor overlap, so one binary search checks
    a key or a whole range.
    """

    __slots__ = ("_ends", "_starts", "are_all")

    def __init__(self, prefixes: Iterable[bytes]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes | None] = []
        """The exclusive end of each range; None is unbounded."""
        for prefix in sorted(prefixes):
            end = after_prefix(prefix)
            if self._ends:
                last = self._ends[-1]
                if last is None:
                    break
                if prefix <= last:
                    self._ends[-1] = None if end is None else max(last, end)
                    continue
            self._starts.append(prefix)
            self._ends.append(end)
        self.are_all: Final = self._starts[:1] == [b""] and self._ends[0] is None
        """Whether the set covers every key."""

    @property
    def is_empty(self) -> bool:
        """Whether the set has no key."""
        return not self._starts

    def has(self, key: bytes) -> bool:
        """Returns whether `key` is in the set."""
        if self.are_all:
            return True
        place = bisect_right(self._starts, key) - 1
        if place < 0:
            return False
        end = self._ends[place]
        return end is None or key < end

    def missing(self, keys: Sequence[bytes]) -> list[int]:
        """Returns the indexes of the `keys` that are not in the set."""
        if self.are_all or not keys:
            return []
        # Most calls stay within one range, so the smallest and the largest key usually suffice.
        least = greatest = keys[0]
        if len(keys) > 1:
            least, greatest = min(keys), max(keys)
        place = bisect_right(self._starts, least) - 1
        if place >= 0:
            end = self._ends[place]
            if end is None or greatest < end:
                return []
        return [place for place, key in enumerate(keys) if not self.has(key)]

    def have_all(self, start: bytes, end: bytes | None) -> bool:
        """Returns whether the set covers start ≤ key < end. An `end` of None is unbounded."""
        if self.are_all or (end is not None and end <= max(start, _LEAST_KEY)):
            return True
        place = bisect_right(self._starts, start) - 1
        if place < 0:
            return False
        last = self._ends[place]
        if last is None:
            return True
        return start < last and end is not None and end <= last
