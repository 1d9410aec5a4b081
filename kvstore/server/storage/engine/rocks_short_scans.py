"""Reads a few keys from each of many ranges with one RocksDB iterator.

Creating an iterator costs more than reading ten keys. But an iterator that serves several ranges
has no upper bound and cannot jump over tombstones, so it gives up as soon as a range is costly.
"""

from collections.abc import Callable
from time import monotonic
from typing import Final

from kvstore.server.storage.engine.disk_latency import SLOW_READ_S
from kvstore.server.storage.engine.engine import EnginePage
from kvstore.server.storage.engine.rocks_pages import RocksIterator

SHORT_SKIPPED_MAX: Final = 32
"""The iterator must be set to give up after this many consecutive tombstones."""
_KEYS_PER_CLOCK_CHECK: Final = 16
_NO_KEYS: Final = EnginePage([], [], False)


class RocksShortScans:
    """Implements `ShortScan` with its method `scan`."""

    def __init__(
        self, iterator: RocksIterator, page_s_max: float, add_time: Callable[[float], None]
    ) -> None:
        """Gives up after `page_s_max`. Reports the duration of each scan to `add_time`."""
        self._iterator = iterator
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
            if len(keys) == limit or bytes_left < 0:
                return EnginePage(keys, values, True)
            if monotonic() > self._until_s:
                return None
