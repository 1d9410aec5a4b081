"""Handles one `Batch` call: submits its sections (per-partition requests), and collects the
results."""

from asyncio import Future
from collections.abc import Callable
from typing import Final

from kvstore.client.dispatch.traced import SPAN_BYTES, TRACED_MAX
from kvstore.cluster.errors import STALE_USERS
from kvstore.cluster.ids import Index, PartitionId, group_of
from kvstore.codec.byteslist import CodecError
from kvstore.codec.limits import MESSAGE_BYTES_MAX, Limits, check_scan_bound
from kvstore.codec.read_level import decode_level_read, split_bound
from kvstore.codec.scan import Scan, ViewAction, decode_scan
from kvstore.errors import InvalidArgument, Unavailable, ValueTooLarge
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.security.access import Rights
from kvstore.server.replica.host import Host
from kvstore.server.replica.requests import (
    FollowerRead,
    MergedScan,
    ReadRequest,
    Request,
    ResponseSink,
    SectionResult,
    SectionStatus,
    SessionRead,
    SnapshotRead,
    StaleRead,
    TransactionsRead,
    WriteRequest,
)
from kvstore.server.replica.traces import RequestTracer, TracedRequest
from kvstore.server.service.auth import audit
from kvstore.server.service.auth.caller_context import ACCESS_STALENESS_S_MAX, current_user
from kvstore.server.service.auth.key_checks import (
    OperationsDenied,
    require_read_permission,
    require_write_permission,
)
from kvstore.server.service.kv.quotas import SMALL_BYTES
from kvstore.server.service.kv.validate import (
    check_command,
    decode_read_keys,
    decode_read_query,
    decode_transaction_ids,
)
from kvstore.server.service.node_context import NodeContext

SECTIONS_MAX: Final = 4096
"""The most sections of one call: several for every partition that a cluster may have."""
RESULTS_BYTES_MAX: Final = MESSAGE_BYTES_MAX - (4 << 20)
"""The most bytes of results in one response. No single section exceeds this: a read returns at most
one maximum-size record or RESPONSE_BYTES_MAX, and a write WORK_BYTES_MAX plus a number per
operation. The rest of the message is for the cluster map and each section's metadata."""

_ANY_REPLICA_SCAN_KINDS: Final = frozenset(
    (pb.SECTION_KIND_SCAN_SESSION, pb.SECTION_KIND_SCAN_STALE)
)
_SESSION_KINDS: Final = frozenset((pb.SECTION_KIND_READ_SESSION, pb.SECTION_KIND_SCAN_SESSION))
_ANY_REPLICA_KINDS: Final = frozenset(
    (*_ANY_REPLICA_SCAN_KINDS, pb.SECTION_KIND_READ_SESSION, pb.SECTION_KIND_READ_STALE)
)
"""The kinds of section that any replica may serve."""
_SNAPSHOT_KINDS: Final = frozenset((pb.SECTION_KIND_SNAPSHOT_READ, pb.SECTION_KIND_SNAPSHOT_SCAN))

_SCAN: Final = int(pb.SECTION_KIND_SCAN)
_SCAN_MERGED: Final = int(pb.SECTION_KIND_SCAN_MERGED)

_STEP_BYTES: Final = 64 << 10

_ACCESS_MAY_BE_STALE: Final = SectionResult(
    SectionStatus.UNAVAILABLE, detail=f"this node {STALE_USERS}"
)
_RESPONSE_FULL: Final = (
    "the node has no memory for this result, or the response is full; retry later"
)


def _reserve_unlimited(_size: int) -> bool:
    return True


class BatchReply:
    """Collects the per-partition results of one `Batch` call.

    The future `done` completes when the last result has arrived. A result is dropped if the
    response is full, or if too many responses are waiting for clients to read them. The
    client then retries the request. A retried write gets its stored result
    (docs/internals/protocols.md), and a retried read runs again.
    """

    __slots__ = ("_available_bytes", "_missing", "_reservable_bytes", "_reserve", "done", "results")

    def __init__(
        self, done: Future[None], sections: int, reserve: Callable[[int], bool] = _reserve_unlimited
    ) -> None:
        """Creates a reply that expects `sections` results, one for each per-partition request.

        `reserve(size)` reserves `size` bytes of the node's quota for responses, and returns
        False if the quota is exhausted.
        """
        self.results: list[SectionResult | None] = [None] * sections
        self.done = done
        self._missing = sections
        self._reserve = reserve
        self._available_bytes = SMALL_BYTES  # this much is exempt from the quota
        self._reservable_bytes = RESULTS_BYTES_MAX - SMALL_BYTES

    def settle(self, slot: int, result: SectionResult) -> None:
        """Implements `ResponseSink.settle`: stores the result of the request at index `slot`, or a
        status that asks for a retry if the result does not fit in the response."""
        if len(result.result) > self._available_bytes and not self._reserve_more(
            len(result.result)
        ):
            result = SectionResult(SectionStatus.NO_ROOM, detail=_RESPONSE_FULL)
        self._available_bytes -= len(result.result)
        self.results[slot] = result
        self._missing -= 1
        if not self._missing and not self.done.done():  # the call may have been cancelled
            self.done.set_result(None)

    def _reserve_more(self, size: int) -> bool:
        """Reserves response memory for a result of `size` bytes, and returns whether that
        succeeded.

        For a small result it reserves extra, so that the next few need no reservation.
        """
        if size > self._reservable_bytes:
            return False
        more = min(max(size, _STEP_BYTES), self._reservable_bytes)
        if not self._reserve(more):
            return False
        self._available_bytes += more
        self._reservable_bytes -= more
        return True


def submit_sections(
    this_node: NodeContext,
    request: pb.BatchRequest,
    reply: BatchReply,
    expires_in_ticks: int,
    rights: Rights | None = None,
) -> list[Request]:
    """Validates the per-partition requests (sections) of a small `Batch`, submits them to the local
    replicas, and returns the submitted requests. Their results go to `reply`.

    A section that is invalid or exceeds `rights` is refused at once. If `rights` is None,
    everything is allowed.
    """
    host, partitions, limits = this_node.host, this_node.partitions, this_node.limits
    requests: list[Request] = []
    # Slicing a protobuf list once is faster than fetching its elements one by one.
    kinds, bodies = request.kinds[:], request.bodies[:]
    scans: dict[bytes, Scan] = {}  # a listing sends all partitions the same scan
    user = ""
    for slot, number in enumerate(request.partition_ids[:]):
        kind, body = kinds[slot], bodies[slot]
        try:
            partition = validate_partition(number, partitions)
            if kind == pb.SECTION_KIND_WRITE:
                command = check_command(body, partition, partitions, limits)
                if rights is not None:
                    require_write_permission(command, rights)
                write = WriteRequest(reply, slot, body)
                requests.append(write)
                host.write(group_of(partition), write, expires_in_ticks)
            elif kind == _SCAN and body in scans:
                # These bytes have already passed validation and the permission check, neither of
                # which depends on the partition.
                read = ReadRequest(reply, slot, scans[body])
                read.user = user
                requests.append(read)
                host.read(group_of(partition), read, expires_in_ticks)
            else:
                read = decode_read_request(reply, slot, kind, body, partitions, limits, rights)
                if kind == _SCAN and read.scan is not None:
                    scans[body], user = read.scan, read.user
                requests.append(read)
                submit_read(host, partition, read, expires_in_ticks)
        except (InvalidArgument, CodecError, OperationsDenied, Unavailable) as problem:
            reply.settle(slot, error_result(host, problem, request.map_epoch > this_node.epoch))
    return requests


def validate_partition(number: int, partitions: int) -> PartitionId:
    """Returns `number` as a partition id. Raises InvalidArgument unless it is below
    `partitions`."""
    if number >= partitions:
        raise InvalidArgument(f"partition is {number}; there are {partitions}")
    return PartitionId(number)


def decode_read_request(
    reply: ResponseSink,
    slot: int,
    kind: int,
    body: bytes,
    partitions: int,
    limits: Limits,
    rights: Rights | None,
) -> ReadRequest:
    """Decodes and validates the `body` of a read of one partition, whose SectionKind is `kind`.

    The request's result will go to index `slot` of `reply`. Raises InvalidArgument, CodecError or
    OperationsDenied.
    """
    read: ReadRequest
    if kind == pb.SECTION_KIND_FATES:
        # This request names no keys, and every user may make it.
        return TransactionsRead(reply, slot, decode_transaction_ids(body))
    if kind == pb.SECTION_KIND_HOLDERS:
        keys = decode_read_keys(body, limits)
        read = TransactionsRead(reply, slot, keys, partitions=partitions)
    elif kind in _ANY_REPLICA_KINDS:
        read = _decode_session_or_stale_read(reply, slot, kind, body, limits)
        keys = read.keys
    elif kind == _SCAN_MERGED:
        read = MergedScan(reply, slot, _decode_merged_scan(body))
        keys = read.keys
    elif kind in _SNAPSHOT_KINDS:
        read = _decode_snapshot_read(reply, slot, kind, body, limits)
        keys = read.keys
    else:
        read = ReadRequest(reply, slot, decode_read_query(kind, body, limits))
        read.wants_ttls = kind == pb.SECTION_KIND_LIFETIMES
        keys = read.keys
    if read.scan is not None:
        check_scan_bound("start", read.scan.start)
        check_scan_bound("end", read.scan.end or b"")
        read.user = current_user()  # a view that the scan opens is charged to this user
    if rights is not None:
        require_read_permission(read.scan or keys, rights)
    return read


def submit_read(
    host: Host, partition: PartitionId, read: ReadRequest, expires_in_ticks: int
) -> None:
    """Submits a validated read to the local replica of `partition`, by the path that its
    consistency level needs."""
    if isinstance(read, (SessionRead, StaleRead)):
        host.read_anywhere(group_of(partition), read, expires_in_ticks)
    elif isinstance(read, SnapshotRead):
        host.read_snapshot(group_of(partition), read, expires_in_ticks)
    elif isinstance(read, MergedScan):
        read.partition = partition
        host.parts.merged_scans.submit(read, expires_in_ticks)
    else:
        host.read(group_of(partition), read, expires_in_ticks)


def error_result(host: Host, problem: Exception, has_older_map: bool) -> SectionResult:
    """Returns the result for a per-partition request whose validation raised `problem`.

    If this node `has_older_map` than the client, its limit on values may be about to rise.
    """
    if isinstance(problem, OperationsDenied):
        return _denial_result(host, problem)
    limit_may_rise = has_older_map and isinstance(problem, ValueTooLarge)
    may_pass = isinstance(problem, Unavailable) or limit_may_rise
    status = SectionStatus.UNAVAILABLE if may_pass else SectionStatus.INVALID
    return SectionResult(status, detail=str(problem))


def _denial_result(host: Host, denial: OperationsDenied) -> SectionResult:
    """Logs that operations were denied, and returns the DENIED result for the client.

    If this node's copy of the users and roles may be stale, returns UNAVAILABLE instead,
    because another node may allow the request.
    """
    if not host.parts.follower_reads.has_map_as_of(host.monotonic_s() - ACCESS_STALENESS_S_MAX):
        return _ACCESS_MAY_BE_STALE
    audit.log_key_denial(str(denial), denial.keys)
    return SectionResult(SectionStatus.DENIED, denial.encoded_positions, str(denial))


def start_traces(
    traces: RequestTracer, request: pb.BatchRequest, requests: list[Request], arrived_s: float
) -> list[TracedRequest]:
    """Starts trace spans for the submitted `requests` that the client has asked to trace."""
    by_slot = {each.slot: each for each in requests}
    started: list[TracedRequest] = []
    for each in request.traced[:TRACED_MAX]:
        submitted = by_slot.get(each.section)
        if submitted is None or len(each.span) != SPAN_BYTES:
            continue
        name = pb.SectionKind.Name(request.kinds[each.section])
        name = name.removeprefix("SECTION_KIND_").lower()
        group = group_of(PartitionId(request.partition_ids[each.section]))
        traced = traces.begin(each.span, name, group, submitted, arrived_s)
        if traced is not None:
            started.append(traced)
    return started


def _decode_session_or_stale_read(
    reply: ResponseSink, slot: int, kind: int, body: bytes, limits: Limits
) -> FollowerRead:
    """Decodes a session or stale read. Raises CodecError or InvalidArgument."""
    query: list[bytes] | Scan
    if kind in _ANY_REPLICA_SCAN_KINDS:
        bound, encoded = split_bound(body)
        query = decode_scan(encoded)
        if query.view_action is not ViewAction.NONE:
            raise InvalidArgument("a scan of a view is linearizable; it has no weaker level")
    else:
        bound, query = decode_level_read(body)
        for key in query:
            limits.check_key(key)
    if kind in _SESSION_KINDS:
        return SessionRead(reply, slot, query, Index(bound))
    return StaleRead(reply, slot, query, bound / 1000)


def _decode_merged_scan(body: bytes) -> Scan:
    """Decodes a scan of all partitions. Raises CodecError or InvalidArgument."""
    scan = decode_scan(body)
    # Permission checks exempt the actions that only keep or close a view.
    if scan.view_action is not ViewAction.NONE or scan.sizes:
        raise InvalidArgument("a merged scan has no view, and gives no sizes")
    return scan


def _decode_snapshot_read(
    reply: ResponseSink, slot: int, kind: int, body: bytes, limits: Limits
) -> SnapshotRead:
    """Decodes a read from a snapshot. Raises CodecError or InvalidArgument."""
    snapshot_id, encoded = split_bound(body)
    is_scan = kind == pb.SECTION_KIND_SNAPSHOT_SCAN
    query = decode_scan(encoded) if is_scan else decode_read_keys(encoded, limits)
    read = SnapshotRead(reply, slot, query, snapshot_id)
    # Permission checks exempt the actions that only keep or close a view.
    if read.scan is not None and read.scan.view_action is not ViewAction.NONE:
        raise InvalidArgument("a scan of a snapshot has no view of its own")
    read.user = current_user()  # only the user who took a snapshot can read it
    return read


def response_of(reply: BatchReply) -> pb.BatchResponse:
    """Builds the response to a `Batch` from the results in `reply`, which must be complete."""
    results = [result for result in reply.results if result is not None]
    statuses = [int(result.status) for result in results]
    response = pb.BatchResponse(
        statuses=statuses,  # type: ignore[arg-type]  # numbers are what the enum field stores
        results=[result.result for result in results],
        indexes=[result.index for result in results],
        terms=[result.term for result in results],
        revisions=[result.revision for result in results],
    )
    if statuses.count(SectionStatus.OK) != len(statuses):
        response.details.extend([result.detail for result in results])
        response.leaders.extend([result.leader or 0 for result in results])
        for slot, result in enumerate(results):
            # The protocol has no status for a read-only key, only DENIED with a flag.
            if result.status is SectionStatus.READ_ONLY:
                response.statuses[slot] = pb.SECTION_STATUS_DENIED
                response.read_only_sections.append(slot)
    return response
