"""An index of the possibly overlapping key ranges that prepared transactions have locked."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Sequence

from kvstore.codec.transaction import RangeCheck


class LockedRanges:
    """The key ranges that prepared transactions have locked (with their intents).

    A key is locked if more ranges have started than ended at or before that key.
    """

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []

    def __len__(self) -> int:
        return len(self._starts)

    def __contains__(self, key: bytes) -> bool:
        return bisect_right(self._starts, key) > bisect_right(self._ends, key)

    def add(self, ranges: Sequence[RangeCheck]) -> None:
        """Adds `ranges`, even if equal ranges were added before."""
        for each in ranges:
            insort(self._starts, each.start)
            insort(self._ends, each.end)

    def remove(self, ranges: Sequence[RangeCheck]) -> None:
        """Removes `ranges`, which must have been added."""
        for each in ranges:
            del self._starts[bisect_left(self._starts, each.start)]
            del self._ends[bisect_left(self._ends, each.end)]

    def copy(self) -> LockedRanges:
        """Returns an index that later changes do not affect."""
        other = LockedRanges()
        other._starts, other._ends = self._starts.copy(), self._ends.copy()
        return other


class LockedKeys:
    """The keys that prepared transactions had locked at one moment, individually or within a
    range."""

    def __init__(self, keys: frozenset[bytes], ranges: LockedRanges) -> None:
        self._keys = keys
        self._ranges = ranges

    def __contains__(self, key: object) -> bool:
        return key in self._keys or (isinstance(key, bytes) and key in self._ranges)


def first_key_in_ranges(keys: list[bytes], ranges: Sequence[RangeCheck]) -> bytes | None:
    """Returns the first of the sorted `keys` that lies in one of `ranges`, or None."""
    for each in ranges:
        at = bisect_left(keys, each.start)
        if at < len(keys) and keys[at] < each.end:
            return keys[at]
    return None


def with_keys(keys: list[bytes], more: Sequence[bytes]) -> list[bytes]:
    """Returns the sorted `keys` together with `more`.

    This copies `keys` once, whereas inserting the keys one by one would move it for each.
    """
    merged: list[bytes] = []
    start = 0
    for key in sorted(more):
        end = bisect_left(keys, key, start)
        merged += keys[start:end]
        merged.append(key)
        start = end
    return merged + keys[start:]


def without_keys(keys: list[bytes], gone: Sequence[bytes]) -> list[bytes]:
    """Returns the sorted `keys` without `gone`, all of which are among them."""
    rest: list[bytes] = []
    start = 0
    for key in sorted(gone):
        end = bisect_left(keys, key, start)
        rest += keys[start:end]
        start = end + 1
    return rest + keys[start:]
