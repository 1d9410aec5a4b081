"""Verifies the range checks of transactions (codec/transaction.py) during apply.

A check sees the records as the earlier commands of the same batch of entries left them. Its cost
counts only keys that exist at that point of the log, so all replicas agree on it regardless of how
they group entries into batches.
"""

from bisect import bisect_left
from collections.abc import Callable, Sequence
from typing import Final

from kvstore.codec.record import HEADER
from kvstore.codec.transaction import RangeCheck
from kvstore.server.storage.apply.overlay import Overlay
from kvstore.server.storage.apply.stored_records import StoredRecords
from kvstore.server.storage.engine.empty_ranges import EmptyRanges
from kvstore.server.storage.state.partition_state import PartitionState

KEY_COST_BYTES: Final = 1 << 10
"""The cost of each checked key in a command's work budget, in addition to the key's size."""
RANGE_COST_BYTES: Final = 8 << 10
"""The cost of a check without keys, and of the removal of an expired key."""

_PAGE_KEYS_MIN: Final = 16
_PAGE_KEYS_MAX: Final = 256
_PAGE_BYTES_MAX: Final = 64 << 10

Expire = Callable[[bytes, int], None]
"""Removes a key that has the given expiry time."""


class RangeChecker:
    """Verifies that the key ranges that transactions have read are unchanged.

    Serves one partition for one batch of entries, and reads each stored record at most once.
    """

    def __init__(
        self, state: PartitionState, records: Overlay[bytes], stored: StoredRecords
    ) -> None:
        self._stored = stored
        self._state = state
        self._records = records
        self._loaded = EmptyRanges()
        """The ranges whose stored keys have all been loaded into `_keys`."""
        self._keys: list[bytes] = []
        """The keys that were loaded or created, in order. Some may have been deleted since."""
        self.created: list[bytes] = []
        """The keys created since the last check. The caller adds each key that it creates."""
        self.budget = 0
        """The budget left after the last `first_failure`. Negative if the budget was exceeded."""

    def first_failure(
        self, checks: Sequence[RangeCheck], clock_ms: int, budget: int, expire: Expire
    ) -> int | None:
        """Returns the index of the first of `checks` that fails or exceeds `budget`, or None.

        Also removes the expired keys in the checked ranges. Scans normally hide expired keys,
        but locked keys do not expire. Without the removal, the keys would therefore reappear
        once the transaction locked their range.
        """
        self._remember(self.created)
        self.created.clear()
        self.budget = budget
        for position, check in enumerate(checks):
            if not self._is_unchanged(check, clock_ms, expire):
                return position
        return None

    def _is_unchanged(self, check: RangeCheck, clock_ms: int, expire: Expire) -> bool:
        self.budget -= RANGE_COST_BYTES + KEY_COST_BYTES * check.count
        start, count, highest = check.start, 0, 0
        while self.budget >= 0:
            key = self._first_key(start, check.end, check.count - count + 1)
            if key is None:
                return count == check.count and highest == check.revision
            stored = self._records.get(key) or b""
            self.budget -= len(key) + self._stored.size(key, stored)
            _format, _version, _created, revision, expiry_ms = HEADER.unpack_from(stored)
            if 0 < expiry_ms <= clock_ms and key not in self._state.intents:
                self.budget -= RANGE_COST_BYTES
                expire(key, expiry_ms)
            else:
                count, highest = count + 1, max(highest, revision)
            if count > check.count or highest > check.revision:
                self.budget = max(self.budget, 0)  # the range has changed, whatever else it has
                break
            start = key + b"\0"
        return False

    def _first_key(self, start: bytes, end: bytes, expected: int) -> bytes | None:
        """Returns the first existing key in start ≤ key < end, or None.

        `expected` is about how many keys the range has, and sets how many are read at a time.
        """
        keys = self._keys
        while True:
            at = bisect_left(keys, start)
            known = min(keys[at], end) if at < len(keys) else end
            low, high = self._loaded.first_gap(start, end)
            if low < known:
                self._load(low, high, min(max(expected, _PAGE_KEYS_MIN), _PAGE_KEYS_MAX))
            elif known == end:
                return None
            elif self._records.get(known) is None:
                del keys[at]
            else:
                return known

    def _load(self, start: bytes, end: bytes, limit: int) -> None:
        prefix = self._state.data_prefix
        page = self._state.engine.scan(
            prefix + start, prefix + end, limit=limit, bytes_max=_PAGE_BYTES_MAX
        )
        keys = [key[len(prefix) :] for key in page.keys]
        self._records.preload(keys, page.values)
        self._remember(keys)
        self._loaded.add(start, keys[-1] + b"\0" if page.more else end)

    def _remember(self, more: Sequence[bytes]) -> None:
        keys = self._keys
        for key in more:
            at = bisect_left(keys, key)
            if at == len(keys) or keys[at] != key:
                keys.insert(at, key)
