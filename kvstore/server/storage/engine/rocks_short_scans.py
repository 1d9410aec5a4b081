"""Reads a few keys from each of many ranges with one RocksDB iterator.

Creating an iterator costs more than reading ten keys. But an iterator that serves several ranges
has no upper bound and cannot jump over tombstones, so it gives up as soon as a range is costly.

Each key takes two calls of that iterator. So a long range without values, as in a count, continues
with rocksdict's Python iterator over keys, which needs no bytecode per key. That one hides errors,
so the shared iterator has the last word on where the range ends.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from operator import itemgetter
from time import monotonic
from typing import Final

from kvstore.server.storage.engine.disk_latency import SLOW_READ_S
from kvstore.server.storage.engine.engine import EnginePage
from kvstore.server.storage.engine.rocks_pages import RocksIterator

SHORT_SKIPPED_MAX: Final = 32
"""The iterator must be set to give up after this many consecutive tombstones."""
_KEYS_PER_CLOCK_CHECK: Final = 16
_SHORT_KEYS: Final = 2 * _KEYS_PER_CLOCK_CHECK
"""A range with more keys counts as long."""
_LONG_STEP_KEYS: Final = 64
_NO_KEYS: Final = EnginePage([], [], False)

OpenKeys = Callable[[bytes, bytes], Iterator[bytes]]
"""Iterates over the keys in [start, end), but may end early. The caller must keep `end` alive."""


class RocksShortScans:
    """Implements `ShortScan` with its method `scan`."""

    def __init__(
        self,
        iterator: RocksIterator,
        open_keys: OpenKeys,
        page_s_max: float,
        add_time: Callable[[float], None],
    ) -> None:
        """Gives up after `page_s_max`. Reports the duration of each scan to `add_time`."""
        self._iterator = iterator
        self._open_keys = open_keys
        self._until_s = monotonic() + page_s_max
        self._add_time = add_time

    def scan(
        self,
        prefix: bytes,
        start: bytes,
        end: bytes,
        limit: int,
        bytes_max: int,
        keys_only: bool,
        reverse: bool,
    ) -> EnginePage | None:
        """Returns a page, or None if `Engine.scan` must read this range and report its errors."""
        began_s, iterator = monotonic(), self._iterator
        if began_s > self._until_s:
            return None
        start, end = prefix + start, prefix + end
        page: EnginePage | None = _NO_KEYS
        key_of: Callable[[], bytes | None] = iterator.key
        try:
            if reverse:
                iterator.seek_for_prev(end)
                if key_of() == end:
                    iterator.prev()
            else:
                iterator.seek(start)
            if monotonic() - began_s > SLOW_READ_S:
                self._until_s = 0.0  # `Engine.scan` finds out whether the disk is slow
            key = key_of()
            if key is None:
                iterator.status()
            elif start <= key < end:
                page = self._read(len(prefix), start, end, limit, bytes_max, keys_only, reverse)
        except Exception:
            page = None
        self._add_time(monotonic() - began_s)
        return page

    def _read(
        self,
        prefix_length: int,
        start: bytes,
        end: bytes,
        limit: int,
        bytes_left: int,
        keys_only: bool,
        reverse: bool,
    ) -> EnginePage | None:
        iterator = self._iterator
        key_of: Callable[[], bytes | None] = iterator.key
        value_of, step = iterator.value, iterator.prev if reverse else iterator.next
        keys: list[bytes] = []
        values: list[bytes] = []
        while True:
            for _ in range(min(_KEYS_PER_CLOCK_CHECK, limit - len(keys))):
                key = key_of()
                if key is None or not start <= key < end:
                    iterator.status()
                    return EnginePage(keys, values, False)
                keys.append(key[prefix_length:])
                if not keys_only:
                    values.append(value := value_of())
                    bytes_left -= len(value)
                    if bytes_left < 0:
                        break
                step()
            is_long = len(keys) == _SHORT_KEYS and limit - len(keys) >= _LONG_STEP_KEYS
            if is_long and keys_only and not reverse:
                self._add_keys(keys, start[:prefix_length], end, limit)
            if len(keys) == limit or bytes_left < 0:
                return EnginePage(keys, values, True)
            if monotonic() > self._until_s:
                return None

    def _add_keys(self, keys: list[bytes], prefix: bytes, end: bytes, limit: int) -> None:
        """Adds the keys that follow `keys`, and moves the shared iterator behind them."""
        following = islice(self._open_keys(prefix + keys[-1] + b"\0", end), limit - len(keys))
        without_prefix = itemgetter(slice(len(prefix), None))
        while monotonic() <= self._until_s and (some := list(islice(following, _LONG_STEP_KEYS))):
            keys.extend(map(without_prefix, some))
        self._iterator.seek(prefix + keys[-1] + b"\0")
