"""Streams the data for a backup: of one partition, or of all partitions at one moment.

A partition's stream comes from one node. If the stream breaks, it restarts from the beginning,
because parts of two different snapshots would not be consistent. If a snapshot of the whole cluster
is lost, all partitions restart. Each stream has its own connection, so that bulk data and
operations do not delay each other.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from itertools import count
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.idle_timeouts import IdleTimeouts
from kvstore.client.snapshot.coordinator import take_snapshot
from kvstore.client.snapshot.views import SnapshotViews
from kvstore.client.transport.channel import (
    CONNECT_TIMEOUT_S,
    KEEP_ALIVE_IDLE_S,
    KEEP_ALIVE_TIMEOUT_S,
    STATUS,
)
from kvstore.client.transport.fallback import (
    ATTEMPTS_PER_NODE,
    DIALS_MAX,
    IDENTIFY_TIMEOUT_S,
    is_misrouted,
)
from kvstore.client.transport.retry import AttemptFailure, RetryVerdict, backoff_s, classify_error
from kvstore.cluster.ids import Index, PartitionId, Term
from kvstore.cluster.partition.map import NodeInfo
from kvstore.codec.backup import SectionEnd, SectionStart, SectionVerifier
from kvstore.codec.byteslist import CodecError, checksum
from kvstore.errors import InvalidArgument, ScanExpired, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.connecting import CONNECT_ERRORS, connect
from kvstore.net.methods import Method
from kvstore.net.status import NODE_KEY, CallFailed, Code
from kvstore.security.login import Headers, Login
from kvstore.security.tls import TlsCredentials

BACKUP: Final = Method(admin_pb2.BackupRequest, admin_pb2.BackupChunk)
RESTARTS_MAX: Final = 5
"""The maximum number of times that a partition's stream, or a whole backup, is restarted."""
EXTRA_WAIT_S: Final = 30.0
"""How long a backup waits for its turn to pause writes, in addition to its timeout."""
CHUNK_TIMEOUT_S_MIN: Final = 10.0
"""How long a stream may be silent at least. A busy node may need that, whatever the timeout is."""


@dataclass(frozen=True, slots=True)
class PartitionRestart:
    """The event that a partition's stream broke, and that its rows so far must be discarded.

    A new start event for the partition follows.
    """

    reason: str


BackupEvent = SectionStart | bytes | PartitionRestart | SectionEnd
"""A partition's start, the rows of one chunk (codec/backup.py), or its end. Already verified."""


@dataclass(frozen=True, slots=True)
class BackupRestart:
    """Signals that a backup must start over, because its cluster snapshot was lost.

    The data received so far must be discarded, for all partitions. The backup restarts at
    partition 0, from a newer snapshot.
    """

    reason: str


async def snapshot_events(
    core: ClientCore,
    timeout_s: float | None = None,
    on_snapshot: Callable[[list[int]], None] = lambda _clocks_ms: None,
) -> AsyncGenerator[BackupEvent | BackupRestart]:
    """Yields the data of all partitions in order, from one snapshot taken during the call.

    `timeout_s` limits the time to take the snapshot, and then applies to each partition as
    in `partition_events`. Raises Unavailable or ResourceExhausted.

    `on_snapshot` gets the partitions' clocks before the first event of each snapshot.
    """
    for attempt in count(1):
        views = await take_snapshot(core, timeout_s, EXTRA_WAIT_S)
        try:
            on_snapshot([views.clocks_ms[partition] for partition in views.nodes])
            for partition in views.nodes:
                async with aclosing(partition_events(core, partition, timeout_s, views)) as events:
                    async for event in events:
                        yield event
            return
        except (ScanExpired, Unavailable) as problem:
            reason = str(problem)
        finally:
            await views.close()
        if attempt > RESTARTS_MAX:
            raise Unavailable(f"the backup lost its snapshot {attempt} times; last error: {reason}")
        yield BackupRestart(reason)


async def partition_events(
    core: ClientCore,
    partition: PartitionId,
    timeout_s: float | None,
    views: SnapshotViews | None = None,
) -> AsyncGenerator[BackupEvent]:
    """Streams a partition's data for a backup.

    The data include every write that was acknowledged before the call. With `views`, they
    come from that cluster snapshot instead, and the call may raise ScanExpired.

    `timeout_s` limits each attempt to start the stream, and how long the stream may then
    be silent, which is at least CHUNK_TIMEOUT_S_MIN. Raises Unavailable,
    ResourceExhausted and InvalidArgument.
    """
    timeout_s = core.checked_timeout_s(timeout_s)
    dispatcher, _ = await core.begin(timeout_s)
    if not 0 <= partition < dispatcher.partitions:
        raise InvalidArgument(f"partition is {partition}; there are {dispatcher.partitions}")
    request = admin_pb2.BackupRequest(
        cluster_id=dispatcher.cluster.id,
        partition_id=partition,
        snapshot_id=0 if views is None else views.snapshot_id,
    )
    loop = dispatcher.loop
    deadline_s = loop.time() + timeout_s
    failures = restarts = 0
    failure: AttemptFailure | None = None
    while True:
        node = (
            dispatcher.cluster.presumed_leader(partition)
            if views is None
            else views.nodes[partition]
        )
        address = await dispatcher.cluster.connections.to(node.address).reachable_address(
            CONNECT_TIMEOUT_S
        )
        begun = False
        try:
            chunks = _stream_from_node(
                core, dispatcher, request, node, address, deadline_s, timeout_s
            )
            async with aclosing(chunks) as events:
                async for event in events:
                    begun = True
                    yield event
            return
        except (CallFailed, CodecError, TimeoutError) as problem:
            # Keep the previous failure, which says more than a timeout at the deadline.
            if failure is None or begun or not isinstance(problem, TimeoutError):
                failure = _classify_stream_error(problem, f"{node.node_id} ({node.address})")
        if failure.is_final:
            raise failure.error()
        failures += 1
        if begun:
            restarts += 1
            if restarts > RESTARTS_MAX:
                raise Unavailable(
                    f"partition {partition} broke off {restarts} times; "
                    f"last error: {failure.detail}"
                )
            yield PartitionRestart(failure.detail)
            failures = 1
            deadline_s = loop.time() + timeout_s
        if failure.verdict is not RetryVerdict.OVERLOADED:
            dispatcher.cluster.avoid_replica(partition, node.replica)
        pause_s = backoff_s(failures + 3, core.random)
        if loop.time() + pause_s >= deadline_s:
            raise failure.error()
        await asyncio.sleep(pause_s)
        await dispatcher.refresh(deadline_s)


def _classify_stream_error(problem: Exception, where: str) -> AttemptFailure:
    if isinstance(problem, CallFailed):
        if problem.code is Code.NOT_FOUND:
            return AttemptFailure(f"{where}: {problem.details}", RetryVerdict.EXPIRED)
        return classify_error(problem, where)
    if isinstance(problem, TimeoutError):
        return AttemptFailure(f"{where}: no answer in time")
    return AttemptFailure(f"{where}: {problem}")


async def _stream_from_node(
    core: ClientCore,
    dispatcher: Dispatcher,
    request: admin_pb2.BackupRequest,
    node: NodeInfo,
    address: str,
    deadline_s: float,
    timeout_s: float,
) -> AsyncGenerator[BackupEvent]:
    """Streams the partition from `node` at `address`, and verifies the chunks.

    Raises CallFailed, TimeoutError and CodecError.
    """
    partition = PartitionId(request.partition_id)
    tally = SectionVerifier(partition, dispatcher.partitions)
    headers = (*core.login.headers, (NODE_KEY, node.node_id))
    attempts = ATTEMPTS_PER_NODE * len(dispatcher.cluster.nodes)
    idle_timeouts, silence_s = IdleTimeouts(dispatcher.loop), max(timeout_s, CHUNK_TIMEOUT_S_MIN)
    async with (
        _connect_to_node(node, address, core.tls, headers) as link,
        aclosing(_chunks(link, request, headers, attempts, idle_timeouts)) as chunks,
    ):
        for sequence in count():
            if sequence:
                deadline_s = dispatcher.loop.time() + silence_s
            async with idle_timeouts.timeout_at(deadline_s, silence_s):
                chunk = await anext(chunks, None)
            if chunk is None:
                raise CodecError("the stream ended before the partition did")
            rows, at = chunk.rows, chunk.position
            if chunk.sequence != sequence or chunk.checksum != checksum(rows):
                raise CodecError(f"chunk {sequence} is damaged or out of order")
            if chunk.HasField("position") != (sequence == 0):
                raise CodecError("only the first chunk has a position")
            if sequence == 0:
                yield SectionStart(partition, Index(at.applied_index), Term(at.term), at.revision)
            tally.add(rows)
            yield rows
            if chunk.HasField("totals"):
                end = tally.end()
                if (end.records, end.rows_hash) != (chunk.totals.records, chunk.totals.rows_hash):
                    raise CodecError("the chunks do not match the totals that the node sent")
                yield end
                return


async def _chunks(
    link: ClientConnection,
    request: admin_pb2.BackupRequest,
    headers: Headers,
    attempts: int,
    idle_timeouts: IdleTimeouts,
) -> AsyncGenerator[admin_pb2.BackupChunk]:
    """Yields the chunks for `request`. Retries if a gRPC proxy routes it to another node."""
    message = request.SerializeToString()
    for attempts_left in reversed(range(attempts)):
        call = link.read_stream(BACKUP.path, message, BACKUP.response.FromString, headers)
        call.on_progress = idle_timeouts.on_progress
        try:
            while (chunk := await call.read()) is not None:
                yield chunk
            return
        except CallFailed as error:
            if not (is_misrouted(error) and attempts_left and link.is_open):
                raise


@asynccontextmanager
async def _connect_to_node(
    node: NodeInfo, address: str, tls: TlsCredentials | None, headers: Headers
) -> AsyncGenerator[ClientConnection]:
    """Connects to `node`, and redials if a shared endpoint leads to another node."""
    login = Login(tuple(each for each in headers if each[0] != NODE_KEY))  # for a relay
    for _ in range(DIALS_MAX):
        try:
            link = await connect(address, CONNECT_TIMEOUT_S, tls=tls, login=login)
        except CONNECT_ERRORS as problem:
            raise CallFailed(Code.UNAVAILABLE, f"cannot connect: {problem}") from None
        link.keep_alive(KEEP_ALIVE_IDLE_S, KEEP_ALIVE_TIMEOUT_S)
        try:
            if address == node.address or await _fetch_node_id(link, headers) == node.node_id:
                yield link
                return
        finally:
            link.disconnect("the backup needs it no more")
    raise TimeoutError


async def _fetch_node_id(link: ClientConnection, headers: Headers) -> str:
    """Returns the id of the node that `link` reaches, or "" if a proxy misrouted the call."""
    pending = link.unary(STATUS.path, b"", IDENTIFY_TIMEOUT_S, STATUS.response.FromString, headers)
    try:
        status: admin_pb2.StatusResponse = await pending
    except CallFailed as error:
        if not is_misrouted(error):
            raise
        return ""
    return status.node_id
