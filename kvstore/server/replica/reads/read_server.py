"""Serves reads from a partition's state: keys, scans and consistent scans.

Linearizable reads arrive here once leadership is confirmed and their read index is applied.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Final

from kvstore.codec.byteslist import encode_optional_list
from kvstore.codec.scan import Scan, ViewAction, encode_page
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.byte_budget import ByteBudget
from kvstore.server.replica.expiry import KeyExpirer
from kvstore.server.replica.reads.intent_reads import IntentReads
from kvstore.server.replica.reads.scan_views import ScanViews
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import (
    ReadRequest,
    SectionResult,
    SectionStatus,
    TransactionsRead,
)
from kvstore.server.storage.engine.engine import PAGE_S_MAX, Engine
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.partition_view import (
    EXPIRED_SKIPPED_MAX,
    ExpiredRunTooLong,
)

RESPONSE_BYTES_MAX: Final = 8 << 20
"""The size limit of one partition's response, unless it has a single record. Clients request the
remaining keys again."""
_PAGES_MAX: Final = 8
"""The number of scan pages per partition that one round serves."""
TURN_READ_BYTES_MAX: Final = 4 << 20
"""After this many response bytes, over all partitions, further reads wait for a later turn."""
_SCAN_BYTES: Final = 128 << 10
"""The fixed cost of a scan in the read budget, in addition to its page."""
_PAGE_FACTOR: Final = 8
"""The cost of a page's byte in the read budget: pages of small records are slow for their size."""
_BYTES_PER_READ_S: Final = TURN_READ_BYTES_MAX / (2 * PAGE_S_MAX)
"""The least cost of a second of reading in the read budget, which matters if the disk is slow."""
KEYS_S_MAX: Final = 5 * PAGE_S_MAX
"""A response ends after its keys were read for this long, as happens if they have dropped out of
the block cache. Clients request the remaining keys again."""

ReadMany = Callable[[Sequence[bytes]], list[bytes | None]]
"""Returns the records of some keys."""


def read_result(state: PartitionState, request: ReadRequest) -> bytes:
    """Returns the encoded result of `request`.

    For a scan, that is one page. For a list of keys, it is the records of as many of the
    first keys as fit in a response. Omits keys that have expired according to the
    partition's clock, which is recorded in its Raft log. Raises ExpiredRunTooLong.
    """
    if request.scan is not None:
        return encode_page(state.scan(request.scan, EXPIRED_SKIPPED_MAX))
    records = read_until_full(state.engine, state.get_unexpired, request.keys, state.keys_per_read)
    return encode_until_full(records)


def read_until_full(
    engine: Engine, read: ReadMany, keys: list[bytes], keys_per_read: int
) -> list[bytes | None]:
    """Reads the records of `keys` in order, until they fill a response or the time is up."""
    if len(keys) <= keys_per_read:
        return read(keys)
    records: list[bytes | None] = []
    budget, until_s = RESPONSE_BYTES_MAX, engine.read_s + KEYS_S_MAX
    for first in range(0, len(keys), keys_per_read):
        some = read(keys[first : first + keys_per_read])
        records += some
        budget -= sum(len(record) for record in some if record is not None)
        if budget <= 0 or engine.read_s >= until_s:
            break
    return records


def encode_until_full(records: Sequence[bytes | None]) -> bytes:
    """Encodes as many of the first `records` as fit in a response, but at least one."""
    if len(records) > 1 and sum(map(len, filter(None, records))) > RESPONSE_BYTES_MAX:
        size = 0
        for count, record in enumerate(records):
            size += 0 if record is None else len(record)
            if size > RESPONSE_BYTES_MAX and count:
                return encode_optional_list(records[:count])
    return encode_optional_list(records)


class ReadServer:
    """Serves confirmed linearizable reads, within the read budget of each turn."""

    def __init__(
        self, views: ScanViews, expirer: KeyExpirer, intent_reads: IntentReads, budget: ByteBudget
    ) -> None:
        self._budget = budget
        self._expirer = expirer
        self._views = views
        self._intent_reads = intent_reads

    def serve(self, replica: Replica) -> None:
        """Answers the confirmed reads of `replica` whose read index is applied.

        If they have few keys, one engine read serves them all.
        """
        requests = replica.take_ready_reads()
        if replica.state is None:
            # In the meta group, reads only serve read index requests.
            for request in requests:
                request.settle(SectionResult(SectionStatus.OK, index=replica.core.applied))
            return
        if len(replica.state.intents):
            intent_reads, state = self._intent_reads, replica.state
            requests = [
                each for each in requests if not intent_reads.defer_if_blocked(replica, state, each)
            ]
        try:
            self._serve_requests(replica, replica.state, requests)
        except ResourceExhausted as problem:
            for request in requests:
                request.settle(SectionResult(SectionStatus.OVERLOADED, detail=str(problem)))

    def _serve_requests(
        self, replica: Replica, state: PartitionState, requests: Sequence[ReadRequest]
    ) -> None:
        keys: list[bytes] = []
        for request in requests:
            keys += request.keys
        at_once = len(keys) <= state.keys_per_read
        records = state.get_many(keys) if keys and at_once else []
        expirer = self._expirer
        expiry_clock_ms = expirer.expiry_clock_ms(replica)
        position = 0
        where = state.applied_index, state.term, state.revision
        budget, pages = self._budget, 0
        for request in requests:
            scan = request.scan
            if (budget.left <= 0 or pages >= _PAGES_MAX) and (scan is not None or not at_once):
                replica.defer_read(state.applied_index, request)  # for the next round
                continue
            began_s = state.engine.read_s
            if scan is not None:
                pages += 1
                size = self._serve_scan(replica, state, request, scan)
                cost = _SCAN_BYTES + _PAGE_FACTOR * size
                # An empty page does not keep its client busy, so a pattern ends the turn.
                cost = cost if scan.pattern is None else max(cost, TURN_READ_BYTES_MAX)
                self._charge(cost, state.engine.read_s - began_s)
                continue
            if at_once:
                end = position + len(request.keys)
                own = records[position:end]
                position = end
            else:
                own = read_until_full(
                    state.engine, state.get_many, request.keys, state.keys_per_read
                )
            if not own and isinstance(request, TransactionsRead):
                found = self._read_transactions(replica, state, request)
                request.settle(
                    SectionResult(SectionStatus.OK, encode_until_full(found), "", None, *where)
                )
                continue
            visible = (
                expirer.filter_expired(replica, request, own, expiry_clock_ms)
                if expiry_clock_ms
                else own
            )
            if visible is not None and request.wants_ttls:
                if self._intent_reads.defer_if_torn(replica, state, request, visible):
                    continue
                visible = expirer.remaining_ttls(replica, visible)
            if visible is not None:
                result = encode_until_full(visible)
                self._charge(len(result), state.engine.read_s - began_s)
                request.settle(SectionResult(SectionStatus.OK, result, "", None, *where))

    def _charge(self, size: int, read_s: float) -> None:
        self._budget.spend(max(size, int(read_s * _BYTES_PER_READ_S)))

    def _serve_scan(
        self, replica: Replica, state: PartitionState, request: ReadRequest, scan: Scan
    ) -> int:
        """Answers a scan, unless the scan must continue later. Returns the size of the response."""
        response: SectionResult | None
        if scan.view_action is ViewAction.OPEN:
            try:
                response = self._views.open(replica.group, state, scan, request.user)
            except ExpiredRunTooLong as expired:
                response, request.scan = None, expired.rest_of(scan)
                replica.defer_read(state.applied_index, request)
        else:
            response = _scan(replica, state, request, scan)
        if response is None:
            return 0
        request.settle(response)
        return len(response.result)

    def _read_transactions(
        self, replica: Replica, state: PartitionState, request: TransactionsRead
    ) -> list[bytes | None]:
        clock_ms = self._expirer.clock_ms(replica)
        if not request.partitions:
            return state.txn_statuses_of(request.names, clock_ms)
        return state.holders_of(request.names, clock_ms, request.partitions)


def _scan(
    replica: Replica, state: PartitionState, request: ReadRequest, scan: Scan
) -> SectionResult | None:
    """Returns the response to a scan, or None if it has found only a long run of expired keys.

    The scan then continues in the next iteration of the host's main loop, on a snapshot of the
    current state.
    """
    source = request.view or state
    try:
        page = source.scan(scan, EXPIRED_SKIPPED_MAX)
    except ExpiredRunTooLong as expired:
        request.view = request.view or state.view(scan.start, scan.end)
        request.scan = expired.rest_of(scan)
        replica.defer_read(state.applied_index, request)
        return None
    if request.view is not None:
        page = replace(page, revision=0)  # the client has not asked for a view
    where = source.applied_index, source.term, source.revision
    return SectionResult(SectionStatus.OK, encode_page(page), "", None, *where)
