"""Point-in-time views of a partition's data, and the paging that all scans share."""

from collections.abc import Container
from dataclasses import replace
from functools import partial
from typing import Final

from kvstore.cluster.ids import Index, Term
from kvstore.codec.scan import Page, Scan, matching_page, pack_sizes, without_pattern
from kvstore.server.storage.engine.engine import Engine, EngineView
from kvstore.server.storage.state.expiry import unexpired_page

PAGE_KEYS_MAX: Final = 10_000
PAGE_BYTES_MAX: Final = 4 << 20
"""The size limit of a page. Reading a page blocks the event loop, so the limit bounds
that delay."""

KEYS_PER_READ: Final = 4096
"""Keys per engine read once a scan has found only expired keys."""
EXPIRED_SKIPPED_MAX: Final = 4 * KEYS_PER_READ
"""A scan yields after this many consecutive expired keys, which take about 20 ms."""


class ExpiredRunTooLong(Exception):
    """Interrupts a scan that has found only expired keys for a long stretch, up to the key `last`.

    The caller lets other work run, and continues the scan after that key.
    """

    def __init__(self, last: bytes) -> None:
        super().__init__(f"only expired keys up to {last!r}")
        self.last = last

    def rest_of(self, scan: Scan) -> Scan:
        """Returns what is left of the interrupted `scan`."""
        if scan.reverse:
            return replace(scan, end=self.last)
        return replace(scan, start=self.last + b"\0")


def read_page(
    source: Engine | EngineView,
    prefix: bytes,
    end: bytes | None,
    scan: Scan,
    *,
    expiry_clock_ms: int,
    locked: Container[bytes] = (),
    revision: int = 0,
    skipped_max: int | None = None,
) -> Page:
    """Reads one page of `scan` from `source`.

    In `source`, each key is `prefix` plus a user key, and the range stops at `end`. A page
    never exceeds PAGE_KEYS_MAX keys or PAGE_BYTES_MAX bytes, and is empty only if the range
    is empty.

    Keys that have expired by the partition's time `expiry_clock_ms` are skipped, unless a
    transaction has locked them (`locked`). A time of 0 means that no key has expired. After
    skipping `skipped_max` expired keys (None for no limit), the call raises
    ExpiredRunTooLong. A scan that only counts keys does not raise this error, but returns
    the last key that it skipped.
    """
    start, prefix_length = prefix + scan.start, len(prefix)
    limit = read_max = min(scan.limit or PAGE_KEYS_MAX, PAGE_KEYS_MAX)
    bytes_max = min(scan.bytes_max, PAGE_BYTES_MAX)
    keys_only = scan.keys_only or scan.count
    skipped, skipped_max = 0, EXPIRED_SKIPPED_MAX if scan.count else skipped_max
    while True:
        page = source.scan(
            start,
            end,
            limit=read_max,
            bytes_max=bytes_max,
            keys_only=keys_only and not expiry_clock_ms,
            reverse=scan.reverse,
        )
        unexpired = (
            unexpired_page(page, expiry_clock_ms, prefix_length, locked)
            if expiry_clock_ms
            else page
        )
        if unexpired.keys or not page.more:
            break
        # A page that has ended early, by its size or time, has cost as much as a full one.
        skipped, last = skipped + read_max, page.keys[-1]
        if skipped_max is not None and skipped >= skipped_max:
            if scan.count:
                return Page([last[prefix_length:]], (), more=True, revision=revision)
            raise ExpiredRunTooLong(last[prefix_length:])
        start, end = (start, last) if scan.reverse else (last + b"\0", end)
        read_max = max(limit, KEYS_PER_READ)
    found = unexpired.keys[:limit]
    more = unexpired.more or len(unexpired.keys) > limit
    if scan.count:
        return Page([key[prefix_length:] for key in found[-1:]], (), more, revision, len(found))
    keys = [key[prefix_length:] for key in found]
    records = [] if keys_only else unexpired.values[:limit]
    return Page(keys, pack_sizes(records) if scan.sizes else records, more, revision)


def read_matching(engine: Engine, page: Page, scan: Scan) -> Page:
    """Returns the page of `scan`, given the `page` of `without_pattern(scan)`."""
    if scan.pattern is None:
        return page
    return engine.timed(partial(matching_page, page, scan.pattern, counts=scan.count))


class PartitionView:
    """A partition's unexpired records at one point in time. Raises the errors of `EngineView`."""

    def __init__(
        self,
        engine: Engine,
        view: EngineView,
        prefix: bytes,
        *,
        applied_index: Index,
        term: Term,
        revision: int,
        clock_ms: int,
        expiry_clock_ms: int,
        locked: Container[bytes] = (),
    ) -> None:
        """Wraps the engine snapshot `view`, which covers the keys with `prefix`.

        Reads hide the keys that have expired at `expiry_clock_ms`, except those that a
        transaction has locked (`locked`). `expiry_clock_ms` equals `clock_ms`, or is 0 if no
        key had expired when the snapshot was taken.
        """
        self._engine = engine
        self._view = view
        self._expiry_clock_ms = expiry_clock_ms
        self._locked = locked
        self._prefix = prefix
        self.applied_index = applied_index
        """The last log entry whose effects are in the view."""
        self.term = term
        self.revision = revision
        self.clock_ms = clock_ms
        """The partition clock, as of the last entry that carried a time."""

    def scan(self, scan: Scan, skipped_max: int | None = None) -> Page:
        """Returns a page of unexpired records for `scan`, with this snapshot's revision."""
        if scan.pattern is not None:
            return read_matching(self._engine, self.scan(without_pattern(scan), skipped_max), scan)
        prefix = self._prefix
        return read_page(
            self._view,
            prefix,
            None if scan.end is None else prefix + scan.end,
            scan,
            expiry_clock_ms=self._expiry_clock_ms,
            locked=self._locked,
            revision=self.revision,
            skipped_max=skipped_max,
        )

    def close(self) -> None:
        """Closes the engine snapshot. Idempotent; must be called before the engine is closed."""
        self._view.close()
