"""The first phase of `snapshot_and_watch`: returns all existing keys, in byte order.

The keys returned so far always reflect one revision of each partition. The scan runs in stages
called *legs*, each at later revisions than the previous leg. A leg first delivers the changes
that bring the keys already returned up to its own revisions. Then it continues after the last
of those keys. So the whole scan may take longer than the cluster keeps its change history. If a
partition's point-in-time view expires, only the current leg ends.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import aclosing
from typing import Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.deadlines import set_idle_timeout
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import ScanSection
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.scan.scan import begin_scan
from kvstore.client.scan.scan_part import stage_s
from kvstore.client.values import record_of
from kvstore.client.watch.change import Change, ChangeKind
from kvstore.client.watch.feed import Feed
from kvstore.client.watch.feeds import ClientFeeds
from kvstore.client.watch.inbox import WatchInbox, WatchPosition
from kvstore.client.watch.poll import check_not_rolled_back
from kvstore.client.watch.subscribers import PartitionProgress
from kvstore.cluster.ids import PartitionId
from kvstore.codec.scan import Page, Scan, encode_scan
from kvstore.errors import ResourceExhausted, ScanExpired, Unavailable

LEG_S = 10.0
"""How long the scan reads from one set of revisions before it moves on to newer ones."""
PAUSE_S: Final = 0.2
"""The delay before an interrupted initial scan continues."""
SMALL_BYTES = 1 << 20
"""A range below this size is read with one page per partition, and needs no snapshot."""

Row = tuple[bytes, bytes]
"""A key and its stored record, which is empty with `keys_only`."""


class InitialScan:
    """The initial scan of `snapshot_and_watch`: puts the existing keys of a range into an inbox."""

    def __init__(
        self,
        core: ClientCore,
        dispatcher: Dispatcher,
        feeds: ClientFeeds,
        feed: Feed,
        inbox: WatchInbox,
        key_range: ScanRange,
        position: WatchPosition,
        partitions: Sequence[int],
    ) -> None:
        """Resumes at `position`. `partitions` are those that may have keys in `key_range`."""
        self._core = core
        self._dispatcher = dispatcher
        self._feeds = feeds
        self._feed = feed
        self._inbox = inbox
        self._range = key_range
        self._position = position
        self._partitions = partitions
        self._is_small = True
        """True until the range turns out to need more than one page per partition."""

    async def read(self, timeout_s: float, on_begin: Callable[[], None]) -> dict[int, int]:
        """Delivers the remaining keys, and returns the revisions after which the watch continues.

        Calls `on_begin` once the scan has started. `timeout_s` limits the time until then, and
        also the time to fetch each page.
        """
        has_begun = False

        def begin() -> None:
            nonlocal has_begun
            has_begun = True
            on_begin()

        while self._position.covered is not None:
            try:
                await self._scan_leg(timeout_s, begin)
            except ScanExpired, Unavailable, ResourceExhausted:
                if not has_begun:
                    raise
                self._dispatcher.cluster.require_own_cluster()
                await asyncio.sleep(PAUSE_S)
            await self._inbox.wait_for_space()
        return self._position.revisions

    async def _scan_leg(self, timeout_s: float, on_begin: Callable[[], None]) -> None:
        """Runs one stage (leg) of the scan, which usually delivers keys for LEG_S seconds.

        Within a leg, all keys of a partition are read at the same revision.
        """
        rest = self._range
        if self._position.covered:
            rest = rest.rest_after(self._position.covered)
        if rest.is_empty or (self._is_small and await self._read_small(rest, timeout_s, on_begin)):
            self._set_position(self._position.revisions, None)
        else:
            self._is_small = False
            async with self._feeds.initial_scan_slots:
                if await self._read_large(rest, timeout_s, on_begin):
                    self._set_position(self._position.revisions, None)

    def _set_position(self, revisions: dict[int, int], covered: bytes | None) -> None:
        self._position = WatchPosition(revisions, covered)
        self._inbox.put_position(WatchPosition(revisions.copy(), covered))

    async def _read_small(
        self, rest: ScanRange, timeout_s: float, on_begin: Callable[[], None]
    ) -> bool:
        """Delivers the remaining keys at once, if they fit in one page per partition.

        Otherwise delivers nothing, and returns False.
        """
        bytes_max = max(1, SMALL_BYTES // len(self._partitions))
        query = encode_scan(Scan(rest.start, rest.end, 0, bytes_max, rest.keys_only))
        deadline_s = self._dispatcher.loop.time() + timeout_s
        receipts: dict[int, list[Receipt]] = {each: [] for each in self._partitions}
        requests = [
            self._dispatcher.query(
                ScanSection, PartitionId(each), query, deadline_s, receipts=receipts[each]
            )
            for each in self._partitions
        ]
        for request in requests:
            set_idle_timeout(request, timeout_s)
        pages = await _pages_if_small(requests)
        if pages is None:
            return False
        revisions = {each: receipt.revision for each, (receipt,) in receipts.items()}
        await self._catch_up_to(revisions, timeout_s, on_begin)
        self._inbox.put([self._as_change(row) for row in sorted(_rows(pages))])
        return True

    async def _read_large(
        self, rest: ScanRange, timeout_s: float, on_begin: Callable[[], None]
    ) -> bool:
        """Delivers keys from a consistent scan, for one leg. Returns False if keys remain."""
        loop = self._dispatcher.loop
        scan = begin_scan(
            self._core,
            b"",
            lambda key, record: (key, record),
            (rest, rest.cursor()),
            consistent=True,
            timeout_s=timeout_s,
        )
        async with aclosing(scan):
            began_s = loop.time()
            row = await anext(scan, None)
            leg_s = stage_s(LEG_S, loop.time() - began_s)
            revisions = {each: scan.revisions[each] for each in self._partitions}
            await self._catch_up_to(revisions, timeout_s, on_begin)
            until_s = loop.time() + leg_s
            while row is not None:
                has_space = self._inbox.put((self._as_change(row),))
                self._position.covered = row[0]
                if not has_space:
                    try:
                        async with asyncio.timeout_at(until_s):
                            await self._inbox.wait_for_space()
                    except TimeoutError:
                        return False
                if loop.time() > until_s:
                    return False
                row = await anext(scan, None)
        return True

    def _as_change(self, row: Row) -> Change[bytes]:
        key, stored = row
        partition = self._dispatcher.partition_of(key)
        if not stored:
            revision = self._position.revisions[partition]
            return Change(ChangeKind.PUT, key, None, revision, partition, is_snapshot=True)
        record = record_of(key, stored)
        revision = record.mod_revision
        return Change(ChangeKind.PUT, key, record.value, revision, partition, is_snapshot=True)

    # --- from one leg to the next

    async def _catch_up_to(
        self, revisions: dict[int, int], timeout_s: float, on_begin: Callable[[], None]
    ) -> None:
        """Brings the keys that were already delivered up to date with `revisions`.

        Delivers each change to those keys, up to the given revision of its partition.
        """
        before, covered = self._position.revisions, self._position.covered
        check_not_rolled_back(before, revisions)
        left = {each for each, at in revisions.items() if covered and before[each] < at}
        if covered and left:
            done = self._dispatcher.loop.create_future()

            def deliver(update: PartitionProgress) -> bool:
                latest = revisions[update.partition]
                has_space = self._inbox.put([x for x in update.events if x.revision <= latest])
                if update.through_revision >= latest:
                    left.discard(update.partition)
                if not left and not done.done():
                    done.set_result(None)
                return has_space

            def fail(problem: Exception) -> None:
                if not done.done():
                    done.set_exception(problem)
                    done.exception()  # mark as retrieved: `wait_started` may raise it first

            delivered_range = (self._range.start, covered + b"\0")
            positions = {each: before[each] for each in left}
            subscription = self._feed.subscribe([delivered_range], positions, deliver, fail)
            self._inbox.on_space = subscription.resume
            try:
                await subscription.wait_started(timeout_s)
                on_begin()
                await done
            finally:
                self._inbox.on_space = None
                subscription.close()
        on_begin()
        self._set_position(revisions, covered)


async def _pages_if_small(pending: list[asyncio.Future[Page]]) -> list[Page] | None:
    """Waits for the `pending` pages. Returns None as soon as they show that the range is large.

    The other pages are then cancelled, because each may hold a large value.
    """
    try:
        while True:
            pages = [each.result() for each in pending if each.done()]
            size = sum([len(record) for page in pages for record in page.records])
            if size > 2 * SMALL_BYTES or any(page.more for page in pages):
                return None
            if len(pages) == len(pending):
                return pages
            waiting = [each for each in pending if not each.done()]
            await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for each in pending:
            if not each.cancel() and not each.cancelled():
                each.exception()  # marks it as retrieved


def _rows(pages: Sequence[Page]) -> Iterator[Row]:
    for page in pages:
        yield from zip(page.keys, page.records or [b""] * len(page.keys), strict=True)
