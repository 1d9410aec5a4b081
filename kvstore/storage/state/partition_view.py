"""The data of one partition as they were at one moment, for reading them at leisure."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from kvstore.cluster.ids import Index, Term
from kvstore.codec.scan import Page, Scan
from kvstore.storage.engine.engine import Engine, EngineView, ViewPages
from kvstore.storage.state.expiry import living_part

PAGE_KEYS_MAX: Final = 10_000
PAGE_BYTES_MAX: Final = 4 << 20
"""The node's only loop reads a page in one go, so these bound how long everybody else waits."""

READ_AT_ONCE: Final = 4096
"""Keys in one read, where all before them were over."""
PASSED_MAX: Final = 4 * READ_AT_ONCE
"""After so many ended keys in a row, which take some 20 ms, others get their turn."""

_NEXT_PAGE_KEYS_MAX: Final = 4096


class OnlyEnded(Exception):
    """The scan has met many ended keys in a row, up to `last`: others should get their turn."""

    def __init__(self, last: bytes) -> None:
        super().__init__(f"nothing but ended keys up to {last!r}")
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
    """The page of `source` that answers `scan`; users' keys follow `prefix` there, up to `end`.

    Without the keys whose lifetime is over at `over_ms`; 0: there are none. Those of `held` keys go
    on. Ends at PAGE_KEYS_MAX
    keys or PAGE_BYTES_MAX bytes where `scan` would have more. It has a key unless the range has
    none: raises OnlyEnded after `passed_max` keys that are over (None: never). A count says how far
    it came instead.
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
    """All keys and records that had not ended, page by page. Fails as EngineView does."""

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
        held: frozenset[bytes] = frozenset(),
    ) -> None:
        """`view` is of all keys with `prefix`. `over_ms` is `clock_ms`; 0: no lifetime was over.
        The lifetimes of `held` keys went on."""
        self._view = view
        self._over_ms = over_ms
        self._held = held
        self._pages = ViewPages(view, prefix, _NEXT_PAGE_KEYS_MAX)
        self.applied_index = applied_index
        """The last log entry whose effects are in it."""
        self.term = term
        self.revision = revision
        self.clock_ms = clock_ms
        """The partition's clock, as of the last entry that had a time."""

    def next_page(self, bytes_max: int) -> Page:
        """The page after the last one in byte order; nothing follows where `more` is false."""
        pages = self._pages
        page, cut = pages.next(bytes_max), len(pages.prefix)
        if self._over_ms:
            page = living_part(page, self._over_ms, cut, self._held)
            while page.more and not page.keys:
                page = living_part(pages.next(bytes_max), self._over_ms, cut, self._held)
        return Page([key[cut:] for key in page.keys], page.values, page.more)

    def scan(self, scan: Scan, passed_max: int | None = None) -> Page:
        """A page that answers `scan`, as `PartitionState.scan`, with the view's revision."""
        prefix = self._pages.prefix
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
        """Lets go of it; a second call does nothing. To be called before the engine's `close`."""
        self._pages.close()
