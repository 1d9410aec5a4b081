"""Point-in-time views of a partition's data, and the paging that all scans share."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from kvstore.cluster.ids import Index, Term
from kvstore.codec.scan import Page, Scan
from kvstore.storage.engine.engine import Engine, EngineView
from kvstore.storage.state.expiry import living_part

PAGE_KEYS_MAX: Final = 10_000
PAGE_BYTES_MAX: Final = 4 << 20
"""The size limit of a page. Reading a page blocks the event loop, so the limit bounds
that delay."""

READ_AT_ONCE: Final = 4096
"""Keys per engine read once a scan has found only expired keys."""
PASSED_MAX: Final = 4 * READ_AT_ONCE
"""A scan yields after this many consecutive expired keys, which take about 20 ms."""


class OnlyEnded(Exception):
    """Interrupts a scan that has found only expired keys for a long stretch, up to the key `last`.

    The caller lets other work run, and continues the scan after that key.
    """

    def __init__(self, last: bytes) -> None:
        super().__init__(f"only expired keys up to {last!r}")
        self.last = last


def read_page(
    source: Engine | EngineView,
    prefix: bytes,
    end: bytes | None,
    scan: Scan,
    *,
    over_ms: int,
    held: Container[bytes] = (),
    revision: int = 0,
    passed_max: int | None = None,
) -> Page:
    """Returns the page for `scan` from `source`, where user keys follow `prefix` up to `end`.

    Omits keys that have expired by the partition time `expiry_clock_ms`, unless a transaction has
    locked them (`locked`); a time of 0 means that no key has expired. A page never exceeds
    PAGE_KEYS_MAX keys or PAGE_BYTES_MAX bytes, and is empty only if the range is. Raises
    ExpiredRunTooLong after `skipped_max` expired keys, unless that is None. A counting scan instead
    returns the key that it has reached.
    """
    start, cut = prefix + scan.start, len(prefix)
    limit = read_max = min(scan.limit or PAGE_KEYS_MAX, PAGE_KEYS_MAX)
    bytes_max = min(scan.bytes_max, PAGE_BYTES_MAX)
    keys_only = scan.keys_only or scan.count
    passed, passed_max = 0, PASSED_MAX if scan.count else passed_max
    while True:
        page = source.scan(
            start,
            end,
            limit=read_max,
            bytes_max=bytes_max,
            keys_only=keys_only and not over_ms,
            reverse=scan.reverse,
        )
        living = living_part(page, over_ms, cut, held) if over_ms else page
        if living.keys or not page.more:
            break
        passed, last = passed + len(page.keys), page.keys[-1]
        if passed_max is not None and passed >= passed_max:
            if scan.count:
                return Page([last[cut:]], (), more=True, revision=revision)
            raise OnlyEnded(last[cut:])
        start, end = (start, last) if scan.reverse else (last + b"\0", end)
        read_max = max(limit, READ_AT_ONCE)
    keys = [key[cut:] for key in living.keys[:limit]]
    more = living.more or len(living.keys) > limit
    if scan.count:
        return Page(keys[-1:], (), more, revision, len(keys))
    return Page(keys, [] if keys_only else living.values[:limit], more, revision)


class PartitionView:
    """A partition's unexpired records at one point in time. Raises the errors of `EngineView`."""

    def __init__(
        self,
        view: EngineView,
        prefix: bytes,
        *,
        applied_index: Index,
        term: Term,
        revision: int,
        clock_ms: int,
        over_ms: int,
        held: Container[bytes] = (),
    ) -> None:
        """Wraps the engine snapshot `view`, which covers the keys with `prefix`.

        Reads hide the keys that have expired at `expiry_clock_ms`, except those that a transaction
        has locked (`locked`). That time equals `clock_ms`, or is 0 if no key had expired.
        """
        self._view = view
        self._over_ms = over_ms
        self._held = held
        self._prefix = prefix
        self.applied_index = applied_index
        """The last log entry whose effects are in the view."""
        self.term = term
        self.revision = revision
        self.clock_ms = clock_ms
        """The partition clock, as of the last entry that carried a time."""

    def scan(self, scan: Scan, passed_max: int | None = None) -> Page:
        """Returns a page of unexpired records for `scan`, with this snapshot's revision."""
        prefix = self._prefix
        return read_page(
            self._view,
            prefix,
            None if scan.end is None else prefix + scan.end,
            scan,
            over_ms=self._over_ms,
            held=self._held,
            revision=self.revision,
            passed_max=passed_max,
        )

    def close(self) -> None:
        """Closes the engine snapshot. Idempotent; must be called before the engine is closed."""
        self._view.close()
