"""Key ranges and sets of them, as used by permissions and watches."""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from operator import itemgetter
from typing import Final

from kvstore.codec.scan import prefix_end

KeyRange = tuple[bytes, bytes | None]
"""The keys with start ≤ key < end. An end of None means no upper bound."""

_START: Final = itemgetter(0)
_LEAST_KEY: Final = b"\0"
"""The smallest possible key, since keys are never empty. Clients read the empty range below this
key to learn a partition's progress."""


def merge_ranges(ranges: Iterable[KeyRange]) -> list[KeyRange]:
    """Returns the keys of `ranges` as sorted ranges that neither touch nor overlap."""
    found: list[KeyRange] = []
    for start, end in sorted(ranges, key=_START):
        if found:
            first, last = found[-1]
            if last is None:
                break
            if start <= last:
                found[-1] = (first, None if end is None else max(last, end))
                continue
        found.append((start, end))
    return found


def are_within(ranges: Iterable[KeyRange], covering: Sequence[KeyRange]) -> bool:
    """Returns whether each of the non-empty `ranges` lies within `covering`, which must be
    sorted and merged (`merge_ranges`)."""
    for start, end in ranges:
        index = bisect_right(covering, start, key=_START) - 1
        if index < 0:
            return False
        last = covering[index][1]
        if last is not None and (end is None or last < end):
            return False
    return True


class KeyRangeSet:
    """A set of keys, defined by ranges. One binary search checks a key or a whole range."""

    __slots__ = ("_ranges", "_starts", "has_all_keys")

    def __init__(self, ranges: Iterable[KeyRange]) -> None:
        self._ranges = merge_ranges(ranges)
        self._starts = [start for start, _end in self._ranges]
        self.has_all_keys: Final = self._ranges == [(b"", None)]
        """Whether the set covers every key."""

    @staticmethod
    def of_prefixes(prefixes: Iterable[bytes]) -> KeyRangeSet:
        """Returns the keys that have one of `prefixes`. The empty prefix covers all keys."""
        return KeyRangeSet([(prefix, prefix_end(prefix)) for prefix in prefixes])

    def within(self, bounds: KeyRange) -> list[KeyRange]:
        """Returns the parts of `bounds` that belong to the set, in order."""
        parts = [
            (
                max(start, bounds[0]),
                min((e for e in (end, bounds[1]) if e is not None), default=None),
            )
            for start, end in self._ranges
        ]
        return [(start, end) for start, end in parts if end is None or start < end]

    @property
    def is_empty(self) -> bool:
        """Whether the set has no key."""
        return not self._ranges

    def has(self, key: bytes) -> bool:
        """Returns whether `key` is in the set."""
        return self.has_all_keys or self._has_between(key, key)

    def missing(self, keys: Sequence[bytes]) -> list[int]:
        """Returns the indexes of the `keys` that are not in the set."""
        if self.has_all_keys or not keys:
            return []
        # Most calls stay within one range, so the smallest and the largest key usually suffice.
        least = greatest = keys[0]
        if len(keys) > 1:
            least, greatest = min(keys), max(keys)
        if self._has_between(least, greatest):
            return []
        return [index for index, key in enumerate(keys) if not self.has(key)]

    def has_range(self, start: bytes, end: bytes | None) -> bool:
        """Returns whether the set covers start ≤ key < end. An `end` of None is unbounded."""
        if self.has_all_keys or (end is not None and end <= max(start, _LEAST_KEY)):
            return True
        return are_within([(start, end)], self._ranges)

    def has_any_with(self, prefix: bytes) -> bool:
        """Returns whether the set has a key that starts with `prefix`."""
        return self.has(prefix) or any(start.startswith(prefix) for start in self._starts)

    def parts_of(self, start: bytes, end: bytes) -> list[tuple[bytes, bytes]]:
        """Returns the ranges of the set's keys with start ≤ key < end."""
        parts = [(max(start, first), min(end, last or end)) for first, last in self._ranges]
        return [each for each in parts if each[0] < each[1]]

    def _has_between(self, least: bytes, greatest: bytes) -> bool:
        """Returns whether the set covers least ≤ key ≤ greatest."""
        index = bisect_right(self._starts, least) - 1
        if index < 0:
            return False
        end = self._ranges[index][1]
        return end is None or greatest < end
