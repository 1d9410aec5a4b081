"""Scans over all partitions: pages of each, merged in byte order.

Keys are spread over partitions by hash, so every partition has its share of any range. One page of
each is asked for at first and one more as soon as a page begins to be used: what is held is bounded
by two pages for each partition, and pages are smaller where there are many.

A consistent scan has each partition's leader open a view, and reads all pages from it. Where a view
is gone the scan ends with ScanExpired: it never goes on with what there is now.
"""

from __future__ import annotations

import asyncio
import contextlib
from asyncio import Future, TimerHandle
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from dataclasses import replace
from heapq import heapify, heappop, heapreplace
from random import Random
from typing import Any, Final, Generic, Self, TypeVar

from kvstore.client.consistency import Consistency, Level, Receipt, checked_receipts
from kvstore.client.dispatch.core import Core
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import kind_of_scans
from kvstore.client.dispatch.sections import PAGE_BYTES_MAX
from kvstore.client.scan.ranges import Range
from kvstore.client.scan.scan_part import LAST_WORD_S, Asking, Part, say
from kvstore.codec.scan import Page, Scan, ViewAction
from kvstore.codec.tokens import Cursor, encode_cursor
from kvstore.errors import InvalidArgument, ResourceExhausted, ScanExpired
from kvstore.operations.arguments import checked_flag

T = TypeVar("T")

HELD_BYTES_AIM: Final = 8 << 20
"""By one scan: two pages for each partition, together."""
PAGE_BYTES_MIN: Final = 32 << 10
KEEP_AFTER_S: Final = 5.0
"""A view of which nothing was asked for so long is kept alive by a word: keys need not come from
all partitions in turn, and whoever reads them may pause."""
PAUSE_S_MAX: Final = 600.0
"""After that a reader counts as gone, and the nodes let go of what is kept for it."""


class _Last:
    """A key that comes first where it is greater: for scans in reverse."""

    __slots__ = ("key",)

    def __init__(self, key: bytes) -> None:
        self.key = key

    def __lt__(self, other: _Last) -> bool:
        return self.key > other.key


class Merge:
    """The parts of all partitions as one, and where it stands."""

    def __init__(self, wanted: Range, since: Cursor, asking: Asking) -> None:
        """`since` is where it goes on; that of a consistent scan has the number of its view."""
        self._wanted = wanted
        self._asking = asking
        self._since = since
        self.is_consistent = since.view != 0
        self.last = since.last
        """The key that was given last."""
        self.revisions: dict[int, int] = {}
        """As of which the views are, by partition; known from the first entry on."""
        self._is_pinned = False
        """Another scan will go on in the view: it stays open when this one ends."""
        self._is_over = False
        self.was_cancelled = False
        self._given = 0
        self._parts: list[Part] = []
        self._paused_s = 0.0
        """For how long no entry was given."""
        self._keeper: TimerHandle | None = None

    def cursor(self, last: bytes | None) -> str:
        """Where it stands when `last` was given last."""
        return encode_cursor(replace(self._since, last=last, view=0, revisions={}))

    def pin(self) -> str:
        """A cursor with which another scan goes on in the views of this one."""
        if not self.is_consistent or not self.revisions or self._is_over:
            raise InvalidArgument(
                "only a consistent scan can be pinned, while it is under way: after its first "
                "entry and before its end"
            )
        self._is_pinned = True
        return encode_cursor(replace(self._since, last=self.last, revisions=self.revisions))

    async def entries(
        self,
        start: Callable[[], Awaitable[Dispatcher]],
        convert: Callable[[bytes, bytes], T],
        cut: int,
    ) -> AsyncGenerator[T, None]:
        """The results of `convert`, in order. It gets each key without its first `cut` bytes, and
        the record."""
        try:
            dispatcher = await start()
        except asyncio.CancelledError:
            self.was_cancelled = True
            raise
        parts = self._parts = self._begin(dispatcher)
        if self.is_consistent:
            self._keep_alive_later(dispatcher)
        limit = self._wanted.limit
        order: Callable[[bytes], Any] = _Last if self._wanted.reverse else bytes
        try:
            # Keys of different partitions differ: the numbers in the heap are never compared.
            firsts = [(number, await part.load()) for number, part in enumerate(parts)]
            heap = [(order(row[0]), number, row) for number, row in firsts if row is not None]
            heapify(heap)
            if self.is_consistent:
                revisions = [part.revision for part in parts]
                self.revisions = {n: at for n, at in enumerate(revisions) if at is not None}
            while heap and self._given != limit:
                _, number, (key, record) = heap[0]
                entry = convert(key[cut:], record)
                self.last = key
                yield entry
                self._given += 1
                row = next(parts[number].rows, None)
                if row is None and self._given != limit:
                    row = await parts[number].load()
                if row is None:
                    heappop(heap)
                else:
                    heapreplace(heap, (order(row[0]), number, row))
        except asyncio.CancelledError:
            self.was_cancelled = True
            self._close(dispatcher)
            raise
        finally:
            # Where nodes take long to let go of views, they do it alone.
            if closing := self._close(dispatcher):
                await asyncio.wait(closing, timeout=LAST_WORD_S)

    def _begin(self, dispatcher: Dispatcher) -> list[Part]:
        """Asks for first pages; raises InvalidArgument where the cursor is of another cluster."""
        since, wanted, partitions = self._since, self._wanted, dispatcher.partitions
        cluster_id = dispatcher.routing.header[0]
        if since.cluster_id not in ("", cluster_id):
            raise InvalidArgument(
                f"the cursor is of cluster {since.cluster_id}, not {cluster_id}: it says nothing "
                "about where a scan of this one stands"
            )
        if len(since.revisions) not in (0, partitions):
            raise InvalidArgument(
                f"the cursor pins {len(since.revisions)} partitions; there are {partitions}"
            )
        self._since = replace(since, cluster_id=cluster_id)
        rest = wanted if since.last is None else wanted.beyond(since.last)
        if rest.is_empty:
            return []
        asked = range(partitions) if self.is_consistent else wanted.partitions(partitions)
        bytes_max = min(PAGE_BYTES_MAX, max(PAGE_BYTES_MIN, HELD_BYTES_AIM // (2 * len(asked))))
        limit = 0
        if wanted.limit is not None:
            # Twice the fair share: enough for nearly every partition, without asking for all.
            limit = min(wanted.limit, 2 * -(-wanted.limit // len(asked)) + 16)
        question = Scan(
            b"", None, limit, bytes_max, wanted.keys_only, wanted.reverse, view=since.view
        )
        return [
            Part(dispatcher, number, self._asking, rest, question, since.revisions.get(number))
            for number in asked
        ]

    def _keep_alive_later(self, dispatcher: Dispatcher) -> None:
        self._keeper = dispatcher.loop.call_later(
            KEEP_AFTER_S, self._keep_alive, dispatcher, self._given
        )

    def _keep_alive(self, dispatcher: Dispatcher, given: int) -> None:
        """`given` entries had been given KEEP_AFTER_S ago."""
        self._paused_s = self._paused_s + KEEP_AFTER_S if given == self._given else 0.0
        if self._paused_s > PAUSE_S_MAX or dispatcher.closed:
            return
        for part in self._parts:
            with contextlib.suppress(ResourceExhausted):
                part.keep_view(KEEP_AFTER_S)
        self._keep_alive_later(dispatcher)

    def _close(self, dispatcher: Dispatcher) -> list[Future[Page]]:
        """Lets go of pages and views; what the nodes were told of these."""
        self._is_over = True
        if self._keeper is not None:
            self._keeper.cancel()
        parts, self._parts = self._parts, []
        for part in parts:
            part.close()
        if not self.is_consistent or self._is_pinned or dispatcher.closed:
            return []
        return close_views(dispatcher, self._since.view, len(parts))


def interrupted() -> ScanExpired:
    """The error of a scan that is asked for more after an interruption. To end in silence would
    make it look complete."""
    return ScanExpired(
        "the scan was interrupted, and cannot go on; continue with `scan(cursor=…)` and its cursor"
    )


def close_views(dispatcher: Dispatcher, view: int, partitions: int) -> list[Future[Page]]:
    """Tells the nodes to let go of the views of that number."""
    said: list[Future[Page]] = []
    with contextlib.suppress(ResourceExhausted):  # this is no time to complain
        said.extend(say(dispatcher, each, view, ViewAction.CLOSE) for each in range(partitions))
    return said


class AsyncScan(Generic[T]):
    """The entries of a scan, in order: `async for`. Made by AsyncClient's methods.

    `aclose` ends it early and lets go of pages fetched ahead and of views (`contextlib.aclosing`);
    one that was used up, or that nobody holds any more, does so by itself.
    """

    def __init__(
        self,
        start: Callable[[], Awaitable[Dispatcher]],
        wanted: Range,
        since: Cursor,
        asking: Asking,
        convert: Callable[[bytes, bytes], T],
        *,
        views: Random | None,
        prefix: bytes = b"",
    ) -> None:
        """`since` is where it goes on; `views` draws a number for a consistent scan, None: it is
        none, unless the cursor is of one. Entries name keys without `prefix`."""
        if views is not None and not since.view:
            since = replace(since, view=views.getrandbits(63) + 1)
        self._prefix = prefix
        self._first = since.last
        # Apart from the scan, so that it and its generator make no cycle: one that nobody holds any
        # more ends at once.
        self._merge = Merge(wanted, since, asking)
        self._entries = self._merge.entries(start, convert, len(prefix))

    def __aiter__(self) -> Self:
        return self

    def __anext__(self) -> Coroutine[Any, Any, T]:
        if self._merge.was_cancelled:
            raise interrupted()
        return self._entries.__anext__()

    async def aclose(self) -> None:
        """Ends it; may be called twice."""
        await self._entries.aclose()

    @property
    def cursor(self) -> str:
        """Where it stands, behind the last entry that was given: hand it to `scan(cursor=…)` of any
        client of the same cluster, at any time, and it goes on there. It holds range and direction,
        not the limit; what was written meanwhile is seen or not as its place in the order says."""
        return self._merge.cursor(self._merge.last)

    @property
    def _first_cursor(self) -> str:
        """`cursor`, as if no entry had been given yet."""
        return self._merge.cursor(self._first)

    def cursor_behind(self, key: bytes) -> str:
        """`cursor`, as if `key` were the last one that was given."""
        return self._merge.cursor(self._prefix + key)

    def pin(self) -> str:
        """A cursor with which another scan goes on in this one, of the same revisions.

        For consistent scans, after an entry and before the end. The nodes keep the snapshot after
        this scan closes, until the other scan ends or you call `unpin`. It expires after 30 s
        without use; resuming then raises ScanExpired. Raises InvalidArgument if there is no
        snapshot to keep.
        """
        return self._merge.pin()

    @property
    def is_consistent(self) -> bool:
        """Whether it was asked to be, or goes on in one that is."""
        return self._merge.is_consistent

    @property
    def revisions(self) -> dict[int, int]:
        """As of which revision a consistent scan shows each partition; known from the first entry
        on, and empty for other scans."""
        return dict(self._merge.revisions)


def begin_scan(
    core: Core,
    prefix: bytes,
    convert: Callable[[bytes, bytes], T],
    asked: tuple[Range, Cursor],
    consistent: bool = False,
    consistency: Level = Consistency.LINEARIZABLE,
    receipts: list[Receipt] | None = None,
    timeout_s: float | None = None,
) -> AsyncScan[T]:
    """See AsyncClient.scan. `convert` makes an entry of a key, without `prefix`, and its record."""
    wanted, since = asked
    has_view = checked_flag("consistent", consistent) or since.view != 0
    kind, bound = kind_of_scans(consistency, consistent=has_view)
    asking = Asking(core.checked_timeout_s(timeout_s), kind, bound, checked_receipts(receipts))

    async def start() -> Dispatcher:
        return (await core.begin(asking.timeout_s))[0]

    views = core.random if consistent else None
    return AsyncScan(start, wanted, since, asking, convert, views=views, prefix=prefix)


def only_key(key: bytes, _record: bytes) -> bytes:
    """The key alone, as `scan_keys` gives it."""
    return key


async def next_of(scan: AsyncScan[T], count: int) -> list[T]:
    """So many entries; fewer where there are no more."""
    entries: list[T] = []
    async for entry in scan:
        entries.append(entry)
        if len(entries) == count:
            break
    return entries
