"""Reads one range of keys from all partitions of a node, and merges the rows in key order."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from kvstore.codec.merged_page import MERGED_BYTES_MAX, MERGED_KEYS_MAX
from kvstore.codec.scan import Page, Scan, limit_per_partition, without_pattern
from kvstore.codec.transaction import KEYS_END
from kvstore.server.storage.engine.engine import PAGE_S_MAX, Engine, EnginePage
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.partition_view import (
    KEYS_PER_READ,
    ExpiredRunTooLong,
    read_matching,
)

_SKIPPING_S_MAX: Final = PAGE_S_MAX
"""The engine's time that all partitions together may spend on deleted and expired keys, and on
waiting for a slow disk."""


def read_merged(engine: Engine, states: Sequence[PartitionState], scan: Scan) -> Page | None:
    """Returns all unexpired rows of `scan` up to its limit, or their count.

    Returns None if that would exceed `scan.bytes_max` or the limits of a merged scan.
    """
    if scan.pattern is not None:
        # Nobody knows how many keys give `limit` matches, so read the whole range.
        whole = read_merged(engine, states, replace(without_pattern(scan), limit=0))
        matching = None if whole is None else read_matching(engine, whole, scan)
        return None if matching is None or matching.more else matching
    skipping = _SkippingScans(engine)
    if scan.count or not 0 < scan.limit <= MERGED_KEYS_MAX:
        return _MergedRead(engine, scan, skipping).page(states, 0)
    enough = limit_per_partition(scan.limit, len(states))
    page = _MergedRead(engine, scan, skipping).page(states, enough)
    if page is not None and page.more and len(page.keys) < scan.limit:  # as with a hash tag
        page = _MergedRead(engine, scan, skipping).page(states, scan.limit)
    return None if page is None or (page.more and len(page.keys) < scan.limit) else page


class _SkippingScans:
    """Reads the partitions that may have many deleted or expired keys, until the time is up."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._left_s = _SKIPPING_S_MAX

    def page(self, state: PartitionState, scan: Scan) -> EnginePage | None:
        if self._left_s < 0:
            return None
        began_s = self._engine.read_s
        try:
            page = state.scan(scan, KEYS_PER_READ)
        except ExpiredRunTooLong:
            return None
        self._left_s -= self._engine.read_s - began_s
        return EnginePage(list(page.keys), list(page.records), page.more)


class _MergedRead:
    """One pass over the partitions."""

    def __init__(self, engine: Engine, scan: Scan, skipping: _SkippingScans) -> None:
        self._engine = engine
        self._scan = scan
        self._start = scan.start
        self._end = KEYS_END if scan.end is None else scan.end
        """The part of the range in which the partitions so far have no further keys."""
        self._keys: list[bytes] = []
        self._records: list[bytes] = []
        self._bytes_left = min(scan.bytes_max, MERGED_BYTES_MAX)
        self._skipping = skipping
        self._more = False

    def page(self, states: Sequence[PartitionState], share: int) -> Page | None:
        """Reads up to `share` rows of each partition, or else the whole range if `share` is 0."""
        short_scan, keys = self._engine.short_scans(), self._keys
        keys_only, reverse = self._scan.keys_only or self._scan.count, self._scan.reverse
        for state in states:
            limit, page = share or MERGED_KEYS_MAX + 1 - len(keys), None
            if not state.expiries.may_be_due(state.clock_ms):
                page = short_scan(
                    state.data_prefix,
                    self._start,
                    self._end,
                    limit,
                    self._bytes_left,
                    keys_only,
                    reverse,
                )
            if page is None:
                part = Scan(self._start, self._end, limit, self._bytes_left, keys_only, reverse)
                page = self._skipping.page(state, part)
            if page is None or (page.keys and not self._add(page, share)):
                return None
        return Page((), (), False, 0, len(keys)) if self._scan.count else self._sorted_page()

    def _add(self, page: EnginePage, share: int) -> bool:
        """Adds the rows of one partition. Returns False if the read has become too large."""
        self._keys += page.keys
        self._records += page.values
        self._bytes_left -= sum(map(len, page.keys)) + sum(map(len, page.values))
        if page.more:  # the rows of other partitions beyond this key would leave a gap
            self._more = True
            if self._scan.reverse:
                self._start = page.keys[-1]
            else:
                self._end = page.keys[-1] + b"\0"
        is_whole = not page.more and len(self._keys) <= MERGED_KEYS_MAX
        return self._bytes_left >= 0 and (share > 0 or is_whole)

    def _sorted_page(self) -> Page:
        keys, records, start, end = self._keys, self._records, self._start, self._end
        order = sorted(range(len(keys)), key=keys.__getitem__, reverse=self._scan.reverse)
        limit = self._scan.limit or len(keys)
        more = self._more or len(keys) > limit
        if more:
            order = [at for at in order[:limit] if start <= keys[at] < end]
        return Page([keys[at] for at in order], records and [records[at] for at in order], more)
