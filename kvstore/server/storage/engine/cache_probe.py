"""Finds the keys whose reads would wait for a slow disk, and samples latencies."""

import contextlib
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kvstore.server.storage.engine.disk_latency import DiskLatency

LookUp = Callable[[bytes, bool], tuple[bool, bytes | None]]
"""RocksDB's `key_may_exist`: whether a key may exist, and its value if that is in memory."""

_KEYS_PER_SAMPLE: Final = 16
"""Of a long list of keys, one in this many is looked up to find out whether the disk is slow."""
_PROBED_BYTES_MAX: Final = 16 << 20
"""Looking up a cached key copies its value. After this many bytes, keys count as uncached."""


class CacheProbe:
    """Looks up keys in RocksDB's memtables and block cache."""

    def __init__(
        self, look_up: LookUp, get: Callable[[bytes], bytes | None], latency: DiskLatency
    ) -> None:
        """`get` reads a key from disk while it holds the GIL. `latency` times such reads."""
        self._look_up = look_up
        self._get = get
        self._latency = latency

    def uncached(self, prefix: bytes, keys: Sequence[bytes]) -> list[bytes]:
        """Returns those of `keys` that miss the cache, with `prefix`; none if the disk is fast."""
        latency = self._latency
        is_slow = latency.is_slow
        if latency.take_turn() or (not is_slow and len(keys) > 2 * _KEYS_PER_SAMPLE):
            is_slow = self._has_slow_read(prefix, keys[::_KEYS_PER_SAMPLE]) or is_slow
        return list(self._cache_misses(prefix, keys)) if is_slow else []

    def _cache_misses(self, prefix: bytes, keys: Sequence[bytes]) -> Iterator[bytes]:
        look_up, size = self._look_up, 0
        for key in dict.fromkeys(keys):
            may_exist, value = (
                (True, None) if size > _PROBED_BYTES_MAX else look_up(prefix + key, True)
            )
            if value:
                size += len(value)
            elif may_exist:
                yield prefix + key

    def _has_slow_read(self, prefix: bytes, keys: Sequence[bytes]) -> bool:
        """Reads those of `keys` that miss the block cache, until one of the reads is slow."""
        size = 0
        for key in self._cache_misses(prefix, keys):
            self._latency.begin()
            with contextlib.suppress(Exception):  # the caller's own read will raise it
                size += len(self._get(key) or b"")
            if self._latency.end():
                return True
            if size > _PROBED_BYTES_MAX:
                break
        return False
