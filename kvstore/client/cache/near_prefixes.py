"""The prefixes that a near cache watches: a small set that covers the keys it has read."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Awaitable, Callable, Iterable
from itertools import takewhile
from typing import Final

from kvstore.codec.key_ranges import KeyRange
from kvstore.codec.scan import prefix_end

PREFIXES_MAX: Final = 32
"""With more prefixes than this, the two most similar are replaced by their common prefix."""
READABLE_PREFIXES_MAX: Final = 1024
"""The limit if permissions prevent merging: the most prefixes that a user's roles can have."""


class PrefixSet:
    """A bounded set of prefixes that covers the added keys. No prefix begins with another."""

    def __init__(self) -> None:
        self._sorted: list[bytes] = []
        self._denied: list[bytes] = []
        """Sorted prefixes that the user may not read. Nor may the user read any shorter one."""

    def __len__(self) -> int:
        return len(self._sorted)

    @property
    def ranges(self) -> list[KeyRange]:
        """The key range of each prefix."""
        return [(each, prefix_end(each)) for each in self._sorted]

    def covers(self, key: bytes) -> bool:
        """Returns whether `key` begins with one of the prefixes."""
        position = bisect_right(self._sorted, key) - 1
        return position >= 0 and key.startswith(self._sorted[position])

    def add(self, key: bytes) -> None:
        """Extends the set to cover `key`, merging prefixes if there are too many."""
        if self.covers(key):
            return
        self._put(key)
        while len(self._sorted) > PREFIXES_MAX:
            self._put(max(map(_common_prefix, self._sorted, self._sorted[1:]), key=len))

    async def with_readable(
        self, keys: Iterable[bytes], may_read: Callable[[bytes], Awaitable[bool]]
    ) -> PrefixSet:
        """Returns a copy that covers `keys` too, and merges only into prefixes that `may_read`."""
        wider = PrefixSet()
        wider._sorted, wider._denied = self._sorted[:], self._denied[-READABLE_PREFIXES_MAX:]
        for key in keys:
            if not wider.covers(key):
                wider._put(key)
        common = dict.fromkeys(map(_common_prefix, wider._sorted, wider._sorted[1:]))
        for prefix in sorted(common, key=len, reverse=True):
            if len(wider) <= PREFIXES_MAX or wider._is_denied(prefix):
                continue
            if await may_read(prefix):
                wider._put(prefix)
            else:
                insort(wider._denied, prefix)
        return wider if len(wider) <= READABLE_PREFIXES_MAX else self

    def _is_denied(self, prefix: bytes) -> bool:
        position = bisect_left(self._denied, prefix)
        return position < len(self._denied) and self._denied[position].startswith(prefix)

    def _put(self, prefix: bytes) -> None:
        """Inserts `prefix`, replacing the longer prefixes that begin with it."""
        first = last = bisect_left(self._sorted, prefix)
        while last < len(self._sorted) and self._sorted[last].startswith(prefix):
            last += 1
        self._sorted[first:last] = [prefix]


def _common_prefix(one: bytes, other: bytes) -> bytes:
    """Returns the longest common prefix."""
    pairs = zip(one, other, strict=False)
    return one[: sum(1 for _ in takewhile(lambda pair: pair[0] == pair[1], pairs))]
