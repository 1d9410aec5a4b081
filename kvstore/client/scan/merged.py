"""Lists or counts a small range with one request to one node: a *merged scan*.

A node that holds all partitions needs far less work for that than the leaders need together
(replica/reads/merged_scans.py). If the node refuses, the client asks the leaders.
"""

from __future__ import annotations

from asyncio import Future
from collections.abc import Callable
from itertools import repeat

from kvstore.client.consistency import Consistency, Receipt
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
        self, dispatcher: Dispatcher, pages: LivePageSource, partition: PartitionId, query: Scan
    ) -> None:
        self._dispatcher = dispatcher
        self._receipts = pages.receipts
        self._own_receipts: list[Receipt] | None = None if pages.receipts is None else []
        self.began_s = dispatcher.loop.time()
        deadline_s = self.began_s + pages.timeout_s
        if pages.may_be_refused:
            dispatcher.check_page_backlog(MergedScanSection, deadline_s)
        self.future: Future[MergedPage | bytes] = dispatcher.query(
            MergedScanSection, partition, encode_scan(query), deadline_s, 0, self._own_receipts
        )
        set_idle_timeout(self.future, pages.timeout_s)

    def page_of(self, outcome: MergedPage | bytes) -> Page | None:
        """Returns the page in the `outcome` of `future`, or None if the leaders must be asked."""
        if isinstance(outcome, bytes):
            self._dispatcher.cluster.record_refused_merge(outcome)
            return None
        indexes = outcome.indexes
        self._dispatcher.cluster.record_merge(indexes, self.began_s)
        if self._receipts is not None and self._own_receipts:
            node, level = self._own_receipts[0].node, Consistency.LINEARIZABLE
            self._receipts += [
                Receipt(node, at, outcome.terms[at], outcome.revisions[at], index, level)
                for at, index in enumerate(indexes)
            ]
        return outcome.page


def request_merged(
    dispatcher: Dispatcher, pages: PageSource, rest: ScanRange, *, counts: bool = False
) -> MergedRequest | None:
    """Asks one node for the rows of `rest` in all partitions, or for their number if `counts`.

    Returns None if the leaders must be asked instead.
    """
    if not isinstance(pages, LivePageSource) or pages.kind is not ScanSection:
        return None
    if rest.is_empty or len(rest.partitions(dispatcher.partitions)) == 1:
        return None
    partition = dispatcher.cluster.next_merging_partition()
    if partition is None:
        return None
    limit = 0 if rest.separator else min(rest.limit or 0, MERGED_KEYS_MAX + 1)
    query = Scan(
        rest.start, rest.end, limit, MERGED_BYTES_MAX, rest.keys_only, rest.reverse, counts
    )
    return MergedRequest(dispatcher, pages, partition, query)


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
            keys, self._has_more = page.keys, page.more
            if self._rest.separator:
                keys = list(map(self._rest.name_of, keys))
            return list(zip(keys, page.records or repeat(b""), strict=False))
        if not self._has_more:
            return []
        if self._leaders is None:
            self._leaders = self._ask_leaders(None if request is None else request.began_s)
        return await self._leaders.next_rows()
