"""Handles one `Batch` call: submits its sections (per-partition requests), and collects the
results."""

from __future__ import annotations

from asyncio import Future
from collections.abc import Callable
from typing import Final

from kvstore.client.dispatch.traced import SPAN_BYTES, TRACED_MAX
from kvstore.cluster.ids import Index, PartitionId, group_of
from kvstore.codec.byteslist import CodecError
from kvstore.codec.limits import MESSAGE_BYTES_MAX, Limits, check_scan_bound
from kvstore.codec.read_level import decode_level_read, split_bound
from kvstore.codec.scan import Scan, ViewAction, decode_scan
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.replica.host import Host
from kvstore.replica.requests import (
    LevelRead,
    ReadRequest,
    Reply,
    Request,
    SectionResult,
    SessionRead,
    SnapshotRead,
    StaleRead,
    Status,
    TransactionsRead,
    WriteRequest,
)
from kvstore.replica.traces import Traced, Traces
from kvstore.security.access import Rights
from kvstore.service.auth import audit
from kvstore.service.auth.caller_context import NEWS_S, current_user
from kvstore.service.auth.key_checks import Denied, require_reads, require_writes
from kvstore.service.kv.quotas import SMALL_BYTES
from kvstore.service.kv.validate import check_command, keys_in, names_in, query_of
from kvstore.service.node_view import NodeView

SECTIONS_MAX: Final = 4096
"""The most sections of one call: several for every partition that a cluster may have."""
ANSWERS_BYTES_MAX: Final = MESSAGE_BYTES_MAX - (4 << 20)
"""The most bytes of results in one response. No single section exceeds this: a read returns at most
one maximum-size record or ANSWER_BYTES_MAX, and a write WORK_BYTES_MAX plus a number per operation.
The rest of the message is for the cluster map and each section's metadata."""

_SCANS: Final = frozenset((pb.SECTION_KIND_SCAN_SESSION, pb.SECTION_KIND_SCAN_STALE))
_SESSIONS: Final = frozenset((pb.SECTION_KIND_READ_SESSION, pb.SECTION_KIND_SCAN_SESSION))
_LEVELS: Final = frozenset((*_SCANS, pb.SECTION_KIND_READ_SESSION, pb.SECTION_KIND_READ_STALE))
"""The kinds of section that any replica may serve."""
_OF_SNAPSHOTS: Final = frozenset((pb.SECTION_KIND_SNAPSHOT_READ, pb.SECTION_KIND_SNAPSHOT_SCAN))

_STEP_BYTES: Final = 64 << 10

_MAY_BE_ALLOWED: Final = SectionResult(
    Status.UNAVAILABLE, detail="this node may not know the cluster's newest users"
)
_NO_ROOM: Final = "the node has no memory for this result, or the response is full; retry later"


def _nobody_minds(_size: int) -> bool:
    return True


class BatchReply:
    """Collects the per-partition results of one `Batch` call; `done` completes with the last one.

    A result is dropped if the response is full, or if too many responses are waiting to be read.
    The client then retries: a write gets its stored result (docs/exactly-once.md), and a read runs
    again.
    """

    __slots__ = ("_left", "_missing", "_room", "_take", "answers", "done")

    def __init__(
        self, done: Future[None], sections: int, take: Callable[[int], bool] = _nobody_minds
    ) -> None:
        """`sections` is the number of results to expect. `reserve(size)` reserves `size` bytes of
        the node's response quota, or returns False."""
        self.answers: list[SectionResult | None] = [None] * sections
        self.done = done
        self._missing = sections
        self._take = take
        self._room = SMALL_BYTES
        self._left = ANSWERS_BYTES_MAX - SMALL_BYTES

    def settle(self, slot: int, answer: SectionResult) -> None:
        """Implements `Reply.settle`: stores the result of the request at index `slot`, or a status
        that asks for a retry if the result does not fit in the response."""
        if len(answer.result) > self._room and not self._widen(len(answer.result)):
            answer = SectionResult(Status.NO_ROOM, detail=_NO_ROOM)
        self._room -= len(answer.result)
        self.answers[slot] = answer
        self._missing -= 1
        if not self._missing and not self.done.done():
            self.done.set_result(None)

    def _widen(self, size: int) -> bool:
        """Reserves response memory for a result of `size` bytes, and returns whether that
        succeeded.

        For a small result it reserves extra, so that the next few need no reservation.
        """
        if size > self._left:
            return False
        more = min(max(size, _STEP_BYTES), self._left)
        if not self._take(more):
            return False
        self._room += more
        self._left -= more
        return True


def enter(
    view: NodeView,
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
    host, partitions, limits = view.host, view.partitions, view.limits
    requests: list[Request] = []
    kinds, bodies = request.kinds[:], request.bodies[:]
    for slot, number in enumerate(request.partition_ids[:]):
        kind, body = kinds[slot], bodies[slot]
        try:
            partition = checked_partition(number, partitions)
            if kind == pb.SECTION_KIND_WRITE:
                command = check_command(body, partition, partitions, limits)
                if rights is not None:
                    require_writes(command, rights)
                write = WriteRequest(reply, slot, body)
                requests.append(write)
                host.write(group_of(partition), write, expires_in_ticks)
            else:
                read = checked_read(reply, slot, kind, body, partitions, limits, rights)
                requests.append(read)
                enter_read(host, partition, read, expires_in_ticks)
        except (InvalidArgument, CodecError, Denied, Unavailable) as problem:
            reply.settle(slot, refusal_of(host, problem))
    return requests


def checked_partition(number: int, partitions: int) -> PartitionId:
    """Returns `number` as a partition id. Raises InvalidArgument unless it is below
    `partitions`."""
    if number >= partitions:
        raise InvalidArgument(f"partition is {number}; there are {partitions}")
    return PartitionId(number)


def checked_read(
    reply: Reply,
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
        return TransactionsRead(reply, slot, names_in(body))
    if kind == pb.SECTION_KIND_HOLDERS:
        keys = keys_in(body, limits)
        read = TransactionsRead(reply, slot, keys, partitions=partitions)
    elif kind in _LEVELS:
        read = _level_read(reply, slot, kind, body, limits)
        keys = read.keys
    elif kind in _OF_SNAPSHOTS:
        read = _snapshot_read(reply, slot, kind, body, limits)
        keys = read.keys
    else:
        read = ReadRequest(reply, slot, query_of(kind, body, limits))
        read.wants_ttls = kind == pb.SECTION_KIND_LIFETIMES
        keys = read.keys
    if read.scan is not None:
        check_scan_bound("start", read.scan.start)
        check_scan_bound("end", read.scan.end or b"")
        read.user = current_user()
    if rights is not None:
        require_reads(read.scan or keys, rights)
    return read


def enter_read(
    host: Host, partition: PartitionId, read: ReadRequest, expires_in_ticks: int
) -> None:
    """Submits a validated read to the local replica of `partition`, by the path that its
    consistency level needs."""
    if isinstance(read, (SessionRead, StaleRead)):
        host.read_anywhere(group_of(partition), read, expires_in_ticks)
    elif isinstance(read, SnapshotRead):
        host.read_snapshot(group_of(partition), read)
    else:
        host.read(group_of(partition), read, expires_in_ticks)


def refusal_of(host: Host, problem: Exception) -> SectionResult:
    """Returns the result for a per-partition request whose validation raised `problem`."""
    if isinstance(problem, Denied):
        return _denied(host, problem)
    status = Status.UNAVAILABLE if isinstance(problem, Unavailable) else Status.INVALID
    return SectionResult(status, detail=str(problem))


def _denied(host: Host, denial: Denied) -> SectionResult:
    """Logs a denial and returns its result. If this node's copy of the users may be stale, returns
    UNAVAILABLE instead, since another node may allow the request."""
    if not host.follower_reads.has_map_of(host.monotonic_s() - NEWS_S):
        return _MAY_BE_ALLOWED
    audit.denied(str(denial), denial.key)
    return SectionResult(Status.DENIED, denial.encoded_places, str(denial))


def follow(
    traces: Traces, request: pb.BatchRequest, requests: list[Request], came_s: float
) -> list[Traced]:
    """Starts trace spans for the submitted `requests` that the client has asked to trace."""
    by_slot = {each.slot: each for each in requests}
    followed: list[Traced] = []
    for each in request.traced[:TRACED_MAX]:
        entered = by_slot.get(each.section)
        if entered is None or len(each.span) != SPAN_BYTES:
            continue
        name = pb.SectionKind.Name(request.kinds[each.section])
        name = name.removeprefix("SECTION_KIND_").lower()
        group = group_of(PartitionId(request.partition_ids[each.section]))
        traced = traces.begin(each.span, name, group, entered, came_s)
        if traced is not None:
            followed.append(traced)
    return followed


def _level_read(reply: Reply, slot: int, kind: int, body: bytes, limits: Limits) -> LevelRead:
    """Decodes a session or stale read. Raises CodecError or InvalidArgument."""
    query: list[bytes] | Scan
    if kind in _SCANS:
        bound, encoded = split_bound(body)
        query = decode_scan(encoded)
        if query.view_action is not ViewAction.NONE:
            raise InvalidArgument("a scan of a view is linearizable; it has no weaker level")
    else:
        bound, query = decode_level_read(body)
        for key in query:
            limits.check_key(key)
    if kind in _SESSIONS:
        return SessionRead(reply, slot, query, Index(bound))
    return StaleRead(reply, slot, query, bound / 1000)


def _snapshot_read(reply: Reply, slot: int, kind: int, body: bytes, limits: Limits) -> SnapshotRead:
    """Decodes a read from a snapshot. Raises CodecError or InvalidArgument."""
    snapshot_id, encoded = split_bound(body)
    is_scan = kind == pb.SECTION_KIND_SNAPSHOT_SCAN
    query = decode_scan(encoded) if is_scan else keys_in(encoded, limits)
    read = SnapshotRead(reply, slot, query, snapshot_id)
    # Permission checks exempt the actions that only keep or close a view.
    if read.scan is not None and read.scan.view_action is not ViewAction.NONE:
        raise InvalidArgument("a scan of a snapshot has no view of its own")
    read.user = current_user()
    return read


def response_of(reply: BatchReply) -> pb.BatchResponse:
    """Builds the response to a `Batch` from the results in `reply`, which must be complete."""
    answers = [answer for answer in reply.answers if answer is not None]
    statuses = [int(answer.status) for answer in answers]
    response = pb.BatchResponse(
        statuses=statuses,  # type: ignore[arg-type]  # numbers are what the enum field stores
        results=[answer.result for answer in answers],
        indexes=[answer.index for answer in answers],
        terms=[answer.term for answer in answers],
        revisions=[answer.revision for answer in answers],
    )
    if any(status != Status.OK for status in statuses):
        response.details.extend([answer.detail for answer in answers])
        response.leaders.extend([answer.leader or 0 for answer in answers])
    return response
