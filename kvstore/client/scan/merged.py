"""Lists or counts a small range with one request to one node: a *merged scan*.

A node that holds all partitions needs far less work for that than the leaders need together
(server/replica/reads/merged_scans.py). If the node refuses, the client asks the leaders.
"""

from asyncio import Future
from collections.abc import Callable
from itertools import repeat

from kvstore.client.consistency import Consistency, Receipt
from kvstore.client.dispatch.cluster_view import ClusterView
from kvstore.client.dispatch.deadlines import set_idle_timeout
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import MergedScanSection, ScanSection
from kvstore.client.scan.merge import Row, RowMerger
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.scan.scan_part import LivePageSource, PageSource
from kvstore.cluster.ids import PartitionId
from kvstore.codec.merged_page import MERGED_BYTES_MAX, MERGED_KEYS_MAX, MergedPage
from kvstore.codec.scan import Page, Scan, encode_scan


class MergedRequest:
    """A merged scan that a node has been asked for."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        pages: LivePageSource,
        partition: PartitionId,
        query: bytes,
        since_s: float | None,
    ) -> None:
        self._dispatcher = dispatcher
        self._receipts = pages.receipts
        self._own_receipts: list[Receipt] | None = None if pages.receipts is None else []
        self.began_s = dispatcher.loop.time() if since_s is None else since_s
        deadline_s = self.began_s + pages.timeout_s
        if pages.may_be_refused:
            dispatcher.check_page_backlog(MergedScanSection, deadline_s)
        self.future: Future[MergedPage | bytes] = dispatcher.query(
            MergedScanSection, partition, query, deadline_s, 0, self._own_receipts
        )
        set_idle_timeout(self.future, pages.timeout_s)

    def page_of(self, outcome: MergedPage | bytes) -> Page | None:
        """Returns the page in the `outcome` of `future`, or None if the leaders must be asked."""
        node = self._own_receipts[0].node if self._own_receipts else ""
        return page_of(self._dispatcher.cluster, outcome, self.began_s, node, self._receipts)


def page_of(
    cluster: ClusterView,
    outcome: MergedPage | bytes,
    began_s: float,
    node: str,
    receipts: list[Receipt] | None,
) -> Page | None:
    """Records the `outcome` of a merged scan at `node`. Returns its page, or None if refused."""
    if isinstance(outcome, bytes):
        cluster.record_refused_merge(outcome)
        return None
    cluster.record_merge(outcome.indexes, began_s)
    if receipts is not None and node:
        level = Consistency.LINEARIZABLE
        receipts += [
            Receipt(node, at, outcome.terms[at], outcome.revisions[at], index, level)
            for at, index in enumerate(outcome.indexes)
        ]
    return outcome.page


def is_mergeable(dispatcher: Dispatcher, pages: LivePageSource, rest: ScanRange) -> bool:
    """Returns whether a merged scan can read `rest`, and would save requests."""
    if pages.kind is not ScanSection or rest.is_empty or not dispatcher.cluster.can_merge_scans:
        return False
    if rest.pattern is not None and rest.pattern_for_nodes(dispatcher.cluster.level) is None:
        return False
    return len(rest.partitions(dispatcher.partitions)) > 1


def merged_query(rest: ScanRange, counts: bool) -> bytes:
    """Returns the encoded request for the rows of `rest`, or for their number if `counts`."""
    limit = 0 if rest.separator else min(rest.limit or 0, MERGED_KEYS_MAX + 1)
    scan = Scan(rest.start, rest.end, limit, MERGED_BYTES_MAX, rest.keys_only, rest.reverse, counts)
    scan.pattern = rest.pattern
    return encode_scan(scan)


def rows_of(page: Page, rest: ScanRange) -> list[Row]:
    """Returns the rows of a merged page. With a separator, each name comes once."""
    keys = dict.fromkeys(map(rest.name_of, page.keys)) if rest.separator else page.keys
    return list(zip(keys, page.records or repeat(b""), strict=False))


def request_merged(
    dispatcher: Dispatcher, pages: PageSource, rest: ScanRange, *, counts: bool = False
) -> tuple[MergedRequest | None, float | None]:
    """Asks one node for the rows of `rest` in all partitions, or for their number if `counts`.

    Returns the request, or None if the leaders must be asked instead. Also returns when the timeout
    began, if the calling thread has made an attempt before.
    """
    if not isinstance(pages, LivePageSource) or not is_mergeable(dispatcher, pages, rest):
        return None, None
    earlier, pages.earlier = pages.earlier, None
    since_s, partition = earlier or (None, dispatcher.cluster.next_merging_partition())
    if partition is None:
        return None, since_s
    return MergedRequest(dispatcher, pages, partition, merged_query(rest, counts), since_s), since_s


class MergedRows:
    """Takes the rows of a scan from one node, and any that this node lacks from the leaders."""

    def __init__(
        self,
        request: MergedRequest,
        rest: ScanRange,
        ask_leaders: Callable[[float | None], RowMerger],
    ) -> None:
        """`ask_leaders` continues the scan, with a timeout that began at the given time or now."""
        self._request: MergedRequest | None = request
        self._rest = rest
        self._ask_leaders = ask_leaders
        self._leaders: RowMerger | None = None
        self._has_more = True

    async def next_rows(self) -> list[Row]:
        """Returns the next rows, or none at the end. Raises the error of a page that is needed."""
        request, self._request = self._request, None
        if request is not None and (page := request.page_of(await request.future)) is not None:
            self._has_more = page.more
            return rows_of(page, self._rest)
        if not self._has_more:
            return []
        if self._leaders is None:
            self._leaders = self._ask_leaders(None if request is None else request.began_s)
        return await self._leaders.next_rows()
