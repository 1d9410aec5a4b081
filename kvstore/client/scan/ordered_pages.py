"""Reads the pages of key ranges, always from the partition that is furthest behind."""

from asyncio import Future
from collections import deque
from collections.abc import AsyncGenerator, Callable, Iterable
from heapq import heapify, heappop, heappush
from typing import Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import ScanSection
from kvstore.client.scan.range_ops import COUNTED_AT_ONCE, COUNTED_KEYS_MAX
from kvstore.client.scan.ranges import ScanRange
from kvstore.client.scan.scan_part import LivePageSource, discard
from kvstore.cluster.ids import PartitionId
from kvstore.codec.key_ranges import KeyRange
from kvstore.codec.scan import Page, Scan

_PAGE_BYTES: Final = 4 << 20
"""How much a node reads for one page."""


class OrderedPages:
    """Reads pages, each within the timeout."""

    def __init__(self, dispatcher: Dispatcher, timeout_s: float) -> None:
        self._dispatcher = dispatcher
        self._source = LivePageSource(timeout_s, ScanSection, 0, None)

    async def read(
        self,
        ranges: Iterable[KeyRange],
        page_keys: Callable[[int], int] = lambda _partitions: COUNTED_KEYS_MAX,
        *,
        sizes: bool = True,
    ) -> AsyncGenerator[tuple[Page, bytes]]:
        """Yields each page of `ranges`, and a key that the earlier pages of all partitions have
        passed. `page_keys` takes the number of partitions, and returns the next page's length."""
        dispatcher, source = self._dispatcher, self._source
        left = [
            (start, PartitionId(each), end)
            for start, end in ranges
            for each in ScanRange(start, end).partitions(dispatcher.partitions)
        ]
        heapify(left)
        pending = deque[tuple[bytes, PartitionId, bytes | None, Future[Page]]]()
        try:
            while left or pending:
                while left and len(pending) < COUNTED_AT_ONCE:
                    start, partition, end = heappop(left)
                    query = Scan(
                        start, end, page_keys(dispatcher.partitions), _PAGE_BYTES, sizes=sizes
                    )
                    deadline_s = dispatcher.loop.time() + source.timeout_s
                    request = source.page(dispatcher, partition, query, deadline_s)
                    pending.append((start, partition, end, request))
                passed = min([each[0] for each in pending] + [each[0] for each in left[:1]])
                _start, partition, end, request = pending.popleft()
                yield (page := await request), passed
                if page.more and page.keys:
                    heappush(left, (page.keys[-1] + b"\0", partition, end))
        finally:
            for *_range, request in pending:
                discard(request)
