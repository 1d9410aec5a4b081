"""Which keys a near cache hears of: as few prefixes as will do for what it has read."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from itertools import takewhile
from typing import Final

from kvstore.client.watch.key_index import KeyRange
from kvstore.codec.scan import after_prefix

PREFIXES_MAX: Final = 32
"""Beyond this, the two that have most in common become one."""


class Prefixes:
    """See the module. None of them begins with another one."""

    def __init__(self) -> None:
        self._sorted: list[bytes] = []

    @property
    def ranges(self) -> list[KeyRange]:
        """The keys that begin with one of them."""
        return [(each, after_prefix(each)) for each in self._sorted]

    def cover(self, key: bytes) -> bool:
        """Whether `key` begins with one of them."""
        place = bisect_right(self._sorted, key) - 1
        return place >= 0 and key.startswith(self._sorted[place])

    def add(self, key: bytes) -> None:
        """Has them cover `key`, and some keys like it if there are many."""
        if self.cover(key):
            return
        self._put(key)
        while len(self._sorted) > PREFIXES_MAX:
            self._put(max(map(_common, self._sorted, self._sorted[1:]), key=len))

    def _put(self, prefix: bytes) -> None:
        """In place of those that begin with it."""
        first = last = bisect_left(self._sorted, prefix)
        while last < len(self._sorted) and self._sorted[last].startswith(prefix):
            last += 1
        self._sorted[first:last] = [prefix]


def _common(one: bytes, other: bytes) -> bytes:
    """What both begin with."""
    pairs = zip(one, other, strict=False)
    return one[: sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], pairs))]
