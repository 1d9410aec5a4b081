"""One partition's part of a scan: the current page and the prefetched page."""

from asyncio import Future
from dataclasses import replace
from typing import Final, NamedTuple, Protocol

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.deadlines import set_idle_timeout
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import FreshnessBound, ScanSection
from kvstore.client.dispatch.sections import Section
from kvstore.client.scan.ranges import ScanRange
from kvstore.cluster.ids import PartitionId
from kvstore.codec.scan import MATCHING_KEYS_MAX, Page, Scan, ViewAction, encode_scan
from kvstore.errors import ResourceExhausted, ScanExpired, Unavailable

PAUSE_S_MIN: Final = 0.05
"""A failed prefetch is retried only if the reader paused this long.

Otherwise little of the timeout remains.
"""
VIEW_ACTION_TIMEOUT_S: Final = 1.0
"""The timeout for closing or renewing a snapshot. A node that misses the request lets it expire."""
STAGE_S_MAX: Final = 40.0
"""The longest that a job reads from one scan. The cluster's history must reach back that far."""
_QUICK_START_S: Final = 0.5
LEVEL_KEYS_MIN: Final = 64
LEVEL_TOTAL_KEYS_MIN: Final = 256
"""The fewest keys that a scan of one level requests from each partition, and from all together."""
EXAMINED_KEYS_MIN: Final = 128
"""A scan with a pattern and a limit examines this many keys of a partition at first, then more."""


class PageSource(Protocol):
    """Where a scan or a count gets its pages."""

    @property
    def timeout_s(self) -> float:
        """The timeout for each page."""

    def page(
        self, dispatcher: Dispatcher, partition: PartitionId, query: Scan, deadline_s: float
    ) -> Future[Page]:
        """Requests one page of `partition`."""


class EarlierAttempt(NamedTuple):
    """What the calling thread has tried, before it left a first page to the event loop."""

    began_s: float | None
    """When the timeout began; None if the thread got its page, and the scan needs another."""
    partition: PartitionId | None
    """The partition whose leader should get the merged scan; None to ask all leaders."""


class LivePageSource:
    """A `PageSource` that reads live data through the dispatcher, at one consistency level."""

    def __init__(
        self,
        timeout_s: float,
        kind: type[Section],
        bound: FreshnessBound,
        receipts: list[Receipt] | None,
        may_be_refused: bool = False,
    ) -> None:
        self.may_be_refused = may_be_refused
        """Whether the listing is new work, which an overload holds back."""
        self.deadline_s = 0.0
        """For such a listing: its start, plus the timeout."""
        self.timeout_s = timeout_s
        """The timeout for each page. It begins anew while large responses of the node arrive."""
        self.kind = kind
        self.bound = bound
        """The consistency bound that goes with `kind`."""
        self.receipts = receipts
        """Collects one receipt per page."""
        self.earlier: EarlierAttempt | None = None
        """Set if the calling thread has begun the listing, which then needs no ticket."""
        self._query: Scan | None = None
        self._body = b""
        """The last query, encoded. The first pages of all partitions share it."""

    def page(
        self, dispatcher: Dispatcher, partition: PartitionId, query: Scan, deadline_s: float
    ) -> Future[Page]:
        """Implements `PageSource.page`: queues the request in the dispatcher."""
        if query is not self._query:
            self._query, self._body = query, encode_scan(query)
        page = dispatcher.query(
            self.kind, partition, self._body, deadline_s, self.bound, self.receipts
        )
        set_idle_timeout(page, self.timeout_s)
        return page


class PartitionScan:
    """Reads one partition's rows page by page, and prefetches one page.

    A consistent scan reads from a snapshot (`view`) that the partition's leader keeps open.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        partition: int,
        pages: PageSource,
        rest: ScanRange,
        query: Scan,
        revision: int | None,
        since_s: float | None = None,
    ) -> None:
        """Starts scanning one partition, and requests the first page.

        `query` is the request for the first page, and `rest` is the key range that remains to be
        read. `revision` is the revision of a snapshot that is already open, or None. The timeout of
        the first page counts from `since_s`, or from now.
        """
        self._dispatcher = dispatcher
        self._partition = PartitionId(partition)
        self._pages = pages
        self._rest = rest
        self._query = query
        self._first_limit = query.limit
        self.revision = revision
        """The snapshot's revision. None until the first page has arrived."""
        self.has_view = query.view != 0
        """Whether a snapshot of this partition was requested, and has pages left to fetch."""
        self.keys: list[bytes] = []
        self.records: list[bytes] = []
        """The remaining rows of the current page. Each record is empty in a keys-only scan."""
        self._requested_s = self._fetched_s = 0.0
        self.has_more_pages = True
        self._last = b""
        """The last key of the current page, from which the next page continues."""
        self._next: Future[Page] | None = self._fetch(since_s)

    async def next_page(self) -> None:
        """Waits for the next page, and fills `keys` and `records`. Only the last can be empty."""
        future = self._next or self._fetch_rest(exceeds_share=True)
        if future is None:
            return
        has_page = future.done() and future.exception() is None
        page = future.result() if has_page else await self._await_page(future)
        self._next, self.has_more_pages = None, False
        if self._query.view:
            self._check_revision(page)
        if page.keys:
            self.keys = self._names_in(page) if self._rest.separator else list(page.keys)
            self.records = list(page.records) or [b""] * len(self.keys)
            if page.more:
                self._last, self.has_more_pages = page.keys[-1], True
                # A scan with a limit will hardly need more than a partition's share.
                if self._rest.separator or len(page.keys) != self._query.limit:
                    self._fetch_rest(exceeds_share=False)

    def _fetch_rest(self, *, exceeds_share: bool) -> Future[Page] | None:
        """Requests the page after the current one. Returns None if no key can follow."""
        query, rest = self._query, self._rest.rest_after(self._last)
        if rest.is_empty:
            self.has_more_pages = False
            return None
        limit = query.limit
        if rest.pattern is not None and not rest.separator:
            limit = min(8 * limit, MATCHING_KEYS_MAX)  # the limit counts the keys that do not match
        elif exceeds_share:  # the partition may have all keys, as with a hash tag
            limit = min(rest.limit or 0, 8 * limit)
        self._query = Scan(
            rest.start,
            rest.end,
            limit,
            query.bytes_max,
            query.keys_only,
            query.reverse,
            False,
            ViewAction.READ if query.view else ViewAction.NONE,
            query.view,
            False,
            query.pattern,
        )
        self._rest, self._next = rest, self._fetch()
        return self._next

    def _names_in(self, page: Page) -> list[bytes]:
        """Returns the distinct names of the keys in `page`, and sizes the next page by them.

        The next page skips all further keys of the last name. Pages therefore stay small if names
        have so many keys that another request is cheaper than reading them, and grow otherwise.
        """
        names = list(dict.fromkeys(map(self._rest.name_of, page.keys)))
        # A request costs a node about as much as reading the keys of the first page.
        limit = 2 * self._first_limit * (len(names) - 1)
        if self._rest.limit is not None:
            limit = min(limit, self._rest.limit * len(page.keys) // len(names))
        self._query = replace(self._query, limit=max(self._first_limit, limit))
        return names

    async def _await_page(self, page: Future[Page]) -> Page:
        """Awaits the prefetched `page`.

        If the prefetch failed, and the application has paused in its iteration since the
        prefetch was sent, requests the page once more with a fresh timeout.
        """
        since_s = self._dispatcher.loop.time()
        try:
            return await page
        except Unavailable, ResourceExhausted:
            if since_s - self._fetched_s < PAUSE_S_MIN:
                raise
            self._next = self._fetch(since_s)
            return await self._next

    def _check_revision(self, page: Page) -> None:
        """Raises ScanExpired if `page` has a different revision than the earlier pages."""
        if self.revision is None:
            self.revision = page.revision
        elif page.revision != self.revision:
            raise ScanExpired(
                f"the partition was at revision {self.revision} when the scan began, and the next "
                f"page is at revision {page.revision}: restart the scan"
            )
        self.has_view = page.more

    def _fetch(self, since_s: float | None = None) -> Future[Page]:
        """Requests the next page. The timeout counts from `since_s`, or from now."""
        self._requested_s = self._fetched_s = self._dispatcher.loop.time()
        deadline_s = (self._fetched_s if since_s is None else since_s) + self._pages.timeout_s
        return self._pages.page(self._dispatcher, self._partition, self._query, deadline_s)

    def keep_view_alive(self, idle_s: float) -> None:
        """Sends a keep-alive if the snapshot has been idle for `idle_s`."""
        now_s = self._dispatcher.loop.time()
        if self.has_view and now_s - self._requested_s >= idle_s:
            self._requested_s = now_s
            send_view_action(self._dispatcher, self._partition, self._query.view, ViewAction.KEEP)

    def fail_page(self, error: Exception) -> None:
        """Raises `error` in a reader that is waiting for the next page."""
        if self._next is not None and not self._next.done():
            self._next.set_exception(error)

    def close(self) -> None:
        """Discards the prefetched page."""
        if self._next is not None:
            discard(self._next)


def stage_s(usual_s: float, first_row_s: float) -> float:
    """Returns how long a job reads from one scan, before it continues with a newer scan.

    Closing a scan discards its prefetched pages. So the slower the first pages were, the longer
    the job keeps the scan.
    """
    return min(STAGE_S_MAX, usual_s * max(1.0, first_row_s / _QUICK_START_S))


def send_view_action(
    dispatcher: Dispatcher, partition: int, view: int, action: ViewAction
) -> Future[Page]:
    """Sends a best-effort request to renew or close a snapshot.

    If the request is lost, the snapshot expires, and a scan that still needs it gets an error.
    """
    body = encode_scan(Scan(b"", None, 0, 0, view_action=action, view=view))
    deadline_s = dispatcher.loop.time() + VIEW_ACTION_TIMEOUT_S
    pending: Future[Page] = dispatcher.query(ScanSection, PartitionId(partition), body, deadline_s)
    pending.add_done_callback(discard)
    return pending


def discard(future: Future[Page]) -> None:
    """Cancels `future`, or discards its outcome if it is already done."""
    if not future.cancel() and not future.cancelled():
        future.exception()  # mark as retrieved, so that asyncio does not log it
