"""Makes merged scans and small reads of many keys over the sockets of the calling thread.

Handing such a read to the event loop's thread would cost most of its CPU time. A read may simply
run again, so every unusual case is left to the event loop, with the rest of the timeout.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Final

from kvstore.client.dispatch.read_sections import MergedScanSection, ReadSection, decode_records
from kvstore.client.interrupts import is_interrupt
from kvstore.client.scan.merged import is_mergeable, merged_query, page_of
from kvstore.client.scan.scan_part import EarlierAttempt, LivePageSource
from kvstore.client.sync.direct import DirectSockets, InDoubt, NotExecuted
from kvstore.cluster.ids import PartitionId
from kvstore.codec.byteslist import CodecError, encode_list
from kvstore.codec.merged_page import MERGED_BYTES_MAX, decode_merged_page
from kvstore.generated.kvstore.v1 import kv_pb2

if TYPE_CHECKING:
    from kvstore.client.dispatch.core import ClientCore
    from kvstore.client.dispatch.dispatcher import Dispatcher
    from kvstore.client.scan.ranges import ScanRange
    from kvstore.client.sync.background import BackgroundLoop
    from kvstore.codec.scan import Page


KEYS_MAX: Final = 64
"""The most keys of a `get_many` in the calling thread."""
TIMEOUT_S_MIN: Final = 1.0
"""With less time, an attempt that fails here would leave the event loop too little."""
PAUSE_S: Final = 30.0
"""After a slow or large response, reads use the event loop for this long. Only the event loop sizes
its calls for a thin link, and extends their timeouts."""
DELAY_PAUSE_S: Final = 1.0
"""After a node has reported a delay, this gives the event loop the time to record the report."""
_OK: Final = int(kv_pb2.SECTION_STATUS_OK)


class BlockingReads:
    """Implements `ThreadReads`. All threads of a `Client` share one instance."""

    def __init__(
        self,
        core: ClientCore,
        background: BackgroundLoop,
        sockets: DirectSockets,
        try_claim_sockets: Callable[[float], bool],
    ) -> None:
        self._core = core
        self._background = background
        self._sockets = sockets
        self._try_claim_sockets = try_claim_sockets
        self._paused_until_s = 0.0

    @property
    def cluster_id(self) -> str:
        """Implements `ThreadReads.cluster_id`."""
        dispatcher = self._core.dispatcher
        return "" if dispatcher is None else dispatcher.cluster.id

    def merged_page(self, pages: LivePageSource, rest: ScanRange, counts: bool) -> Page | None:
        """Implements `ThreadReads.merged_page`."""
        dispatcher = self._core.dispatcher
        if dispatcher is None or not is_mergeable(dispatcher, pages, rest):
            return None
        query = merged_query(rest, counts)
        return self._try(partial(self._merged_page, pages, rest, query), pages.timeout_s)

    def records(self, keys: Collection[bytes], timeout_s: float) -> dict[bytes, bytes] | None:
        """Implements `ThreadReads.records`."""
        is_small = 0 < len(keys) <= KEYS_MAX
        return self._try(partial(self._records, keys, timeout_s), timeout_s) if is_small else None

    def _try[T](self, read: Callable[[Dispatcher], T], timeout_s: float) -> T | None:
        """Runs `read` with the sockets. Returns None if the event loop must do the read."""
        dispatcher, sockets, now_s = self._core.dispatcher, self._sockets, time.monotonic()
        # If a node has a delay, a listing may have to wait for a ticket.
        if dispatcher is None or not dispatcher.is_started or dispatcher.cluster.has_delays:
            return None
        if now_s < self._paused_until_s or timeout_s < TIMEOUT_S_MIN or sockets.is_held_here():
            return None
        try:
            if self._try_claim_sockets(now_s):
                try:
                    return read(dispatcher)
                finally:
                    sockets.release()
        except NotExecuted:
            pass
        except (InDoubt, CodecError) as problem:
            if problem.__cause__ is not None and is_interrupt(problem.__cause__):
                raise problem.__cause__ from None  # the decoder took it for malformed data
            self._pause(PAUSE_S)
        except BaseException:  # whatever a signal handler raises
            sockets.release_if_held()
            raise
        return None

    def _merged_page(
        self, pages: LivePageSource, rest: ScanRange, query: bytes, dispatcher: Dispatcher
    ) -> Page | None:
        cluster, began_s, timeout_s = dispatcher.cluster, dispatcher.loop.time(), pages.timeout_s
        partition = cluster.next_merging_partition()
        pages.earlier = EarlierAttempt(began_s, partition)
        if partition is None:
            return None
        kind, bodies = MergedScanSection.wire_kind, {partition: query}
        node, _, response = self._sockets.ask_leaders(dispatcher, kind, bodies, timeout_s / 2)[0]
        result = response.results[0]
        outcome = decode_merged_page(result) if response.statuses[0] == _OK else result
        pages.earlier = EarlierAttempt(began_s, None)
        page = page_of(cluster, outcome, began_s, node.node_id, pages.receipts)
        if response.delay_ms:
            self._pause(DELAY_PAUSE_S)
            if page is not None:
                work = rest.partitions(dispatcher.partitions), began_s + timeout_s, timeout_s
                self._background.call_soon(partial(dispatcher.tickets.earn, *work))
        return page

    def _records(
        self, keys: Collection[bytes], timeout_s: float, dispatcher: Dispatcher
    ) -> dict[bytes, bytes] | None:
        by_partition: dict[PartitionId, list[bytes]] = {}
        for key in keys:
            dispatcher.cluster.limits.check_key(key)
            by_partition.setdefault(dispatcher.partition_of(key), []).append(key)
        bodies = {partition: encode_list(some) for partition, some in by_partition.items()}
        responses = self._sockets.ask_leaders(
            dispatcher, ReadSection.wire_kind, bodies, timeout_s / 2
        )
        found: dict[bytes, bytes | None] = {}
        for _, asked, response in responses:
            if set(response.statuses) != {_OK}:
                return None
            results = response.results[:]
            if sum(map(len, results)) > MERGED_BYTES_MAX:
                self._pause(PAUSE_S)
            for at, records in enumerate(map(decode_records, results)):
                found.update(zip(by_partition[asked[at]], records, strict=False))
        if len(found) < len(keys):  # a response had no room for all records
            return None
        return {key: record for key in keys if (record := found[key]) is not None}

    def _pause(self, pause_s: float) -> None:
        self._paused_until_s = max(self._paused_until_s, time.monotonic() + pause_s)
