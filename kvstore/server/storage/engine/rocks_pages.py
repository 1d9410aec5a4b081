"""Reads pages from RocksDB's iterators, and avoids long runs of tombstones.

A scan uses iterators that give up after SKIPPED_MAX consecutive tombstones. The scan then finds the
end of the run, records it (empty_ranges.py), and continues after it. Later scans jump over the run.
"""

from collections.abc import Callable
from time import monotonic
from typing import Final, Protocol

from kvstore.server.storage.engine.empty_ranges import EmptyRanges
from kvstore.server.storage.engine.engine import EnginePage

SKIPPED_MAX: Final = 128
"""Skipping this many tombstones takes about as long as a jump, which needs a new iterator."""
_KEYS_PER_CLOCK_CHECK: Final = 8


class RocksIterator(Protocol):
    """The methods of rocksdict's iterator that are used here."""

    def seek(self, key: bytes, /) -> None:
        """Goes to the first key at or above `key`."""

    def seek_for_prev(self, key: bytes, /) -> None:
        """Goes to the last key at or below `key`."""

    def seek_to_last(self) -> None:
        """Goes to the last key below the iterator's bound."""

    def next(self) -> None:
        """Moves to the next key."""

    def prev(self) -> None:
        """Moves to the previous key."""

    def valid(self) -> bool:
        """Whether the iterator is positioned at a key."""

    def key(self) -> bytes:
        """Returns the current key. An iterator that is not valid returns None instead."""

    def value(self) -> bytes:
        """Returns the current value."""

    def status(self) -> None:
        """Raises if the iterator has stopped for any reason other than the end of the keys."""


OpenIterator = Callable[[bytes, int], tuple[RocksIterator, object]]
"""Opens an iterator over the keys below a bound. It gives up after the given number of consecutive
tombstones, or never if that is 0. The second result owns the bound: keep it
while using the iterator.
"""


class PageReader:
    """Fills one page from one or more iterators. Arguments are as for `Engine.scan`.

    The page also ends once the monotonic clock has passed `until_s`.
    """

    def __init__(
        self, limit: int, bytes_max: int, keys_only: bool, reverse: bool, until_s: float
    ) -> None:
        self._until_s = until_s
        self._limit = limit
        self._bytes_left = bytes_max
        self._keys_only = keys_only
        self._reverse = reverse
        self._keys: list[bytes] = []
        self._values: list[bytes] = []
        self.more = False
        """Whether the page is full, and another key follows."""

    @property
    def page(self) -> EnginePage:
        """The keys that were read so far."""
        return EnginePage(self._keys, self._values, self.more)

    def read(self, iterator: RocksIterator, start: bytes, end: bytes | None = None) -> None:
        """Reads [start, end) into the page until it is full. `end` None is the iterator's bound."""
        has_any, final = (_seek_last if self._reverse else _seek_first)(iterator, start, end)
        if has_any and iterator.valid():
            self.more = self._read_through(iterator, final)
        if not self.more:
            iterator.status()

    def _read_through(self, iterator: RocksIterator, final: bytes | None) -> bool:
        """Reads up to the key `final`, or to the iterator's end. Returns whether the page was full
        before that."""
        key_of: Callable[[], bytes | None] = iterator.key
        value_of, step = iterator.value, iterator.prev if self._reverse else iterator.next
        keys, values, keys_only = self._keys, self._values, self._keys_only
        key, bytes_left = key_of(), self._bytes_left
        for count in range(len(keys), self._limit):
            if key is None or (count % _KEYS_PER_CLOCK_CHECK == 1 and monotonic() > self._until_s):
                break
            value = b"" if keys_only else value_of()
            bytes_left -= len(key) + len(value)
            if bytes_left < 0 and count:
                break
            keys.append(key)
            if not keys_only:
                values.append(value)
            if key == final:
                key = None
                break
            step()
            key = key_of()
        self._bytes_left = bytes_left
        return key is not None

    def read_skipping_empty(
        self, empty: EmptyRanges, open_iterator: OpenIterator, start: bytes, end: bytes
    ) -> None:
        """Reads [start, end) into the page until it is full, skipping the ranges in `empty`.

        Adds the runs of tombstones that it finds to `empty`.
        """
        reverse, keys = self._reverse, self._keys
        while start < end and not self.more:
            low, high = empty.last_gap(start, end) if reverse else empty.first_gap(start, end)
            if low >= high:
                return
            count = len(keys)
            if self._read_part(open_iterator, low, high):
                if len(keys) == count and not self.more and (low, high) != (start, end):
                    empty.add(low, high)  # joins the ranges beside it, which saves a jump
                start, end = (start, low) if reverse else (high, end)
                continue
            if len(keys) > count:
                low, high = (low, keys[-1]) if reverse else (keys[-1] + b"\0", high)
            iterator, _bound = open_iterator(high, 0)
            _record_tombstones(empty, iterator, low, high, at_both_ends=reverse)
            start, end = (start, high) if reverse else (low, end)

    def _read_part(self, open_iterator: OpenIterator, start: bytes, end: bytes) -> bool:
        """Reads [start, end) into the page; returns False if it stopped at too many tombstones."""
        iterator, _bound = open_iterator(end, SKIPPED_MAX)
        try:
            self.read(iterator, start)
        except Exception as problem:
            if "Too many internal keys skipped" not in str(problem):
                raise
            return False
        return True


def _record_tombstones(
    empty: EmptyRanges, iterator: RocksIterator, start: bytes, end: bytes, *, at_both_ends: bool
) -> None:
    """Records the run of tombstones before a range's first key and, if `at_both_ends`, the run
    after its last key."""
    iterator.seek(start)
    iterator.status()
    if not iterator.valid():
        empty.add(start, end)
        return
    empty.add(start, iterator.key())
    if at_both_ends:
        iterator.seek_to_last()
        iterator.status()
        empty.add(iterator.key() + b"\0", end)


def _seek_first(
    iterator: RocksIterator, start: bytes, end: bytes | None
) -> tuple[bool, bytes | None]:
    """Seeks to the first key of the range. Returns whether the range has keys, and its last key.

    The last key is None if `end` is None: the iterator's own bound then ends the range.
    """
    final = None
    if end is not None:
        final = _key_before(iterator, end)
        if final is None or final < start:
            return False, None
    iterator.seek(start)
    return True, final


def _seek_last(
    iterator: RocksIterator, start: bytes, end: bytes | None
) -> tuple[bool, bytes | None]:
    """Positions `iterator` at the last key of the range, for a reverse scan.

    Returns whether the range has any keys, and its lowest key. The reverse scan must stop
    at that lowest key, because one more step may cross any number of tombstones.
    """
    iterator.seek(start)
    final = iterator.key() if iterator.valid() else None
    if final is None or (end is not None and final >= end):
        return False, None
    _key_before(iterator, end)
    return True, final


def _key_before(iterator: RocksIterator, end: bytes | None) -> bytes | None:
    """Seeks to the last key before `end`, and returns it; None if there is none."""
    if end is None:
        iterator.seek_to_last()
    else:
        iterator.seek_for_prev(end)
        if iterator.valid() and iterator.key() == end:
            iterator.prev()
    return iterator.key() if iterator.valid() else None
