"""Indexes the long polls of watchers by the key ranges that they watch.

Each range is indexed by the common prefix of its keys. So the few ranges that may contain a
given key are found quickly, regardless of the total number of ranges.

A long poll ends as soon as it has an event, so this index is built for fast insertion and
removal. The client's index (client/watch/key_index.py) is built for fast lookups instead.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from kvstore.codec.key_ranges import KeyRange, KeyRangeSet
from kvstore.codec.scan import common_prefix_length

PREFIX_BYTES_MAX: Final = 64
"""The longest indexed prefix. A key needs at most this many lookups, plus one."""


class WatchedRanges(KeyRangeSet):
    """The keys that a watch call wants. An empty list of ranges means all keys."""

    __slots__ = ("prefixes", "ranges")

    def __init__(self, ranges: Sequence[KeyRange]) -> None:
        wanted: Sequence[KeyRange] = ranges or [(b"", None)]
        super().__init__(wanted)
        self.ranges: Final = wanted
        self.prefixes: Final = tuple(
            dict.fromkeys(range_prefix(start, end) for start, end in wanted)
        )
        """Every key in the ranges starts with one of these prefixes."""


def range_prefix(start: bytes, end: bytes | None) -> bytes:
    """Returns the common prefix of all keys in the non-empty range [start, end)."""
    if end is None:
        return b""
    size = min(len(start), len(end), PREFIX_BYTES_MAX)
    length = common_prefix_length(start[:size], end)
    # The range of the prefix "ab" ends at "ac", yet all its keys start with "ab", not just "a".
    if length < size and end[length:] == bytes((start[length] + 1,)):
        length += 1
    return start[:length]


class PrefixIndex[T]:
    """An index from key prefixes to the subscribers that may want those keys."""

    def __init__(self) -> None:
        self._subscribers: dict[bytes, dict[T, None]] = {}
        # The number of prefixes of each length.
        self._lengths: dict[int, int] = {}

    def add(self, subscriber: T, prefixes: Iterable[bytes]) -> None:
        """Subscribes `subscriber` to the keys that start with any of `prefixes`."""
        for prefix in prefixes:
            subscribers = self._subscribers.get(prefix)
            if subscribers is None:
                subscribers = self._subscribers[prefix] = {}
                self._lengths[len(prefix)] = self._lengths.get(len(prefix), 0) + 1
            subscribers[subscriber] = None

    def remove(self, subscriber: T, prefixes: Iterable[bytes]) -> None:
        """Unsubscribes `subscriber` from the prefixes that it was added with."""
        for prefix in prefixes:
            subscribers = self._subscribers[prefix]
            del subscribers[subscriber]
            if subscribers:
                continue
            del self._subscribers[prefix]
            length = len(prefix)
            self._lengths[length] -= 1
            if not self._lengths[length]:
                del self._lengths[length]

    def candidates(self, key: bytes) -> list[T]:
        """Returns the subscribers that may want `key`, possibly with duplicates."""
        found: list[T] = []
        for length in self._lengths:
            if length <= len(key):
                found += self._subscribers.get(key[:length], ())
        return found
