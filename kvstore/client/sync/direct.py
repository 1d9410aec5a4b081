"""Blocking connections that the threads of a `Client` use directly, without the event loop.

Only one thread at a time may use the connections. They handle only the common case. In every
other case they raise NotExecuted or InDoubt, and the client's dispatcher takes over on the
event loop. An exception such as KeyboardInterrupt may arrive at any moment. If it interrupts a
call, that connection is never used again.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.lane import batch_request
from kvstore.client.dispatch.sections import Section
from kvstore.client.interrupts import is_interrupt
from kvstore.client.transport.channel import BATCH
from kvstore.client.transport.fork import redirect_to_devnull
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.map import NodeInfo
from kvstore.errors import KVStoreError
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.blocking import REQUEST_BYTES_MAX, BlockingConnection, NoResponse
from kvstore.net.http2.calls import status_in
from kvstore.net.http2.headers import decode, request_block
from kvstore.net.native import new_rlock
from kvstore.net.status import NODE_KEY, CallFailed
from kvstore.security.login import RELOAD_INTERVAL_S
from kvstore.security.tls_contexts import wrap_node_socket

if TYPE_CHECKING:
    from kvstore.client.dispatch.core import ClientCore
    from kvstore.client.sync.background import BackgroundLoop

COOLDOWN_S: Final = 1.0
"""For this long after a failure, all calls use the event loop, which finds the right node."""
TIMEOUT_S: Final = 0.5
"""A node that is silent for this long may be paused or cut off, so the event loop takes over."""
_FAILURES: Final = (OSError, ValueError, DecodeError)
"""The errors of a broken connection or a malformed response."""
_CONNECT_S: Final = TIMEOUT_S
_IDLE_S: Final = 10.0
"""A connection that was idle for this long may have been dropped by a firewall or proxy."""
_CONNECTIONS_MAX: Final = 16
_TIMEOUT_MS: Final = round(TIMEOUT_S * 1000)

_OK: Final = int(kv_pb2.SECTION_STATUS_OK)
_REFUSED: Final = frozenset(
    (
        kv_pb2.SECTION_STATUS_NOT_LEADER,
        kv_pb2.SECTION_STATUS_UNAVAILABLE,
        kv_pb2.SECTION_STATUS_OVERLOADED,
        kv_pb2.SECTION_STATUS_INVALID,
        kv_pb2.SECTION_STATUS_DENIED,
    )
)
"""The statuses that mean a write was not applied. After any other, it may have been."""

NodeResponse = tuple[NodeInfo, list[PartitionId], kv_pb2.BatchResponse]
"""A node, the partitions about which it was asked, and its response."""


class NotExecuted(Exception):
    """The operation was not executed, so the dispatcher may retry it."""


class InDoubt(Exception):
    """The request was sent, and may have been executed."""


class DirectSockets:
    """The blocking connections of one Client to the nodes, used by one thread at a time."""

    def __init__(self, core: ClientCore, background: BackgroundLoop) -> None:
        self._core = core
        self._background = background
        self._is_disabled = core.tls is not None and core.tls.files.is_optional
        """All calls use the event loop. With optional TLS, only the loop tries both protocols."""
        self.usable_from_s = inf if self._is_disabled else 0.0
        """No thread should try these connections before this time."""
        self._connections: dict[tuple[str, tuple[str, int]], BlockingConnection] = {}
        """Keyed by a node's address and the socket address that reaches it, maybe a proxy's."""
        self._login_headers = core.login.headers
        self._reload_login_s = 0.0 if core.login.may_change else None
        """When to check the token file next; None if there is no such file."""
        self.lock = new_rlock()
        """The lock on the connections. The thread that acquires it must call `release`."""
        self.is_held_here: Callable[[], bool] = self.lock._is_owned  # type: ignore[attr-defined]
        """Returns whether this thread holds `lock`, as when a signal handler interrupts a call."""

    def release(self) -> None:
        """Releases the connections for other threads."""
        if self._is_disabled:
            self._drop_connections()
        self.lock.release()

    def release_if_held(self) -> None:
        """Releases the lock on the connections if this thread still holds it.

        This is needed because an interrupt, such as Ctrl-C, may skip the normal `release`.
        """
        with suppress(RuntimeError):
            self.lock.release()

    def on_fork(self) -> None:
        """Abandons the connections in a forked child, since the parent owns them."""
        redirect_to_devnull(
            [each.fileno() for each in self._connections.values() if each.fileno() >= 0]
        )
        self._drop_connections()
        self.lock = new_rlock()
        self.is_held_here = self.lock._is_owned  # type: ignore[attr-defined]

    def close(self) -> None:
        """Closes all connections.

        A call in progress is handed to the client's event loop, where it then fails.
        """
        self._is_disabled, self.usable_from_s = True, inf
        for connection in list(self._connections.values()):
            connection.interrupt()
        if self.lock.acquire(blocking=False):
            self.release()

    def record_loop_call(self, took_s: float) -> None:
        """Keeps calls on the event loop while they are slow. Each would otherwise be sent twice."""
        if took_s > TIMEOUT_S:
            self._cool_down()

    # --- for the thread that holds `lock`

    def send_section(
        self, dispatcher: Dispatcher, partition: PartitionId, section: Section, deadline_s: float
    ) -> bytes:
        """Sends a batch to the partition's leader, blocks, and returns the encoded result.

        Raises NotExecuted if the batch was not executed, and InDoubt if it may have been.
        """
        node = _leader_of(dispatcher, partition)
        # A call that outlasts TIMEOUT_S would be sent twice, which a busy node needs least.
        if node is None or (dispatcher.health.reports and _is_busy(dispatcher, node)):
            raise NotExecuted
        batch = batch_request(dispatcher.routing, section.wire_kind, [partition], [section.body()])
        request = batch.SerializeToString()
        if len(request) >= REQUEST_BYTES_MAX:
            raise NotExecuted
        connection = self._connection_to(dispatcher, node)
        headers = self._request_headers(connection, node)
        timeout_s = min(TIMEOUT_S, deadline_s - time.monotonic())
        if timeout_s <= 0:
            raise NotExecuted
        connection.deadline_s = deadline_s
        (dispatcher.writes if section.is_write else dispatcher.reads).hedges.calls += 1
        try:
            data = _call_blocking(connection, headers, request, timeout_s)
            response = self._decode_response(dispatcher, node, data, 1)
        except _FAILURES as problem:
            if is_interrupt(problem):
                raise
            self._on_failure(dispatcher, node, problem)
            raise InDoubt(f"{node.node_id} ({node.address}): {problem}") from None
        status = response.statuses[0]
        if status in _REFUSED:
            raise NotExecuted
        if status != _OK:
            raise InDoubt(", ".join(response.details))
        if response.indexes:
            dispatcher.routing.raise_seen_index(partition, response.indexes[0])
        dispatcher.indexes.heard_s[partition] = connection.used_s
        if section.wants_receipt and response.terms and response.revisions and response.indexes:
            term, revision, index = response.terms[0], response.revisions[0], response.indexes[0]
            section.receipt = Receipt(node.node_id, partition, term, revision, index, section.level)
        return response.results[0]

    def ask_leaders(
        self, dispatcher: Dispatcher, kind: int, bodies: dict[PartitionId, bytes], timeout_s: float
    ) -> list[NodeResponse]:
        """Sends reads of `kind` to all their leaders at once, and blocks until each has responded.

        Raises NotExecuted if a node refuses the call or cannot be reached, and InDoubt if a
        response is missing after `timeout_s` or TIMEOUT_S.
        """
        timeout_s, responses = min(TIMEOUT_S, timeout_s), list[NodeResponse]()
        deadline_s = time.monotonic() + timeout_s
        requests = _requests_by_leader(dispatcher, kind, bodies)
        connections = [self._connection_to(dispatcher, each[0]) for each in requests]
        node = requests[0][0]
        try:
            for connection, (node, _, request) in zip(connections, requests, strict=True):
                connection.deadline_s = deadline_s
                connection.send(self._request_headers(connection, node), request, timeout_s)
            for connection, (node, asked, _) in zip(connections, requests, strict=True):
                data = connection.read_response(max(0.001, deadline_s - time.monotonic()))
                response = self._decode_response(dispatcher, node, data, len(asked))
                _record_indexes(dispatcher, asked, response, connection.used_s)
                responses.append((node, asked, response))
        except NoResponse:
            raise NotExecuted from None
        except _FAILURES as problem:
            if is_interrupt(problem):
                raise
            self._on_failure(dispatcher, node, problem)
            raise InDoubt(str(problem)) from None
        dispatcher.reads.hedges.calls += len(requests)
        return responses

    def _request_headers(self, connection: BlockingConnection, node: NodeInfo) -> bytes:
        """Returns the encoded HTTP/2 headers of an RPC to `node`."""
        if self._reload_login_s is not None and time.monotonic() >= self._reload_login_s:
            self._login_headers = self._read_files(lambda: self._core.login.headers)
            self._reload_login_s = time.monotonic() + RELOAD_INTERVAL_S
        more = (*self._login_headers, (NODE_KEY, node.node_id))
        return request_block(BATCH.path, connection.authority, _TIMEOUT_MS, more, connection.scheme)

    def _decode_response(
        self, dispatcher: Dispatcher, node: NodeInfo, data: bytes, sections: int
    ) -> kv_pb2.BatchResponse:
        """Decodes a response, and passes its cluster map and delay on to the dispatcher.

        Raises one of _FAILURES if the response is malformed.
        """
        response = kv_pb2.BatchResponse.FromString(data)
        if response.HasField("map"):
            self._background.call_soon(partial(dispatcher.adopt_map, response.map))
        if not len(response.statuses) == len(response.results) == sections:
            raise ValueError(f"{len(response.statuses)} sections answered of {sections}")
        if response.delay_ms:
            report = node.address, response.delay_ms, response.is_overloaded, response.is_crowded
            self._background.call_soon(partial(dispatcher.health.record_delay, *report))
        return response

    def _connection_to(self, dispatcher: Dispatcher, node: NodeInfo) -> BlockingConnection:
        """Returns a connection to `node` at the address that the event loop uses.

        Raises NotExecuted.
        """
        peer_address = dispatcher.connections.peer_address_of(node.address)
        if peer_address is None:
            raise NotExecuted
        key = (node.address, peer_address)
        connection = self._connections.get(key)
        now_s = time.monotonic()
        if connection is not None:
            if connection.is_usable and now_s - connection.used_s < _IDLE_S:
                connection.used_s = now_s
                return connection
            del self._connections[key]
            connection.close()
        if len(self._connections) >= _CONNECTIONS_MAX:
            self._drop_connections()
        try:
            connection = self._connect(
                dispatcher.connections.to(node.address).endpoint, peer_address
            )
        except OSError as problem:
            if is_interrupt(problem):
                raise
            self._on_failure(dispatcher, node, problem)
            raise NotExecuted from None
        self._connections[key] = connection
        return connection

    def _connect(self, endpoint: str, peer_address: tuple[str, int]) -> BlockingConnection:
        """Connects to `peer_address`, the IP address and port that the loop uses for `endpoint`.

        The connection still identifies the server by the host name in `endpoint`.
        """
        tls = self._core.tls
        secure = None
        if tls is not None:
            secure = partial(wrap_node_socket, self._read_files(tls.client_context))
        host = endpoint.rpartition(":")[0].strip("[]")
        return BlockingConnection((host, peer_address[1]), _CONNECT_S, secure, peer_address[0])

    def _on_failure(self, dispatcher: Dispatcher, node: NodeInfo, problem: Exception) -> None:
        """Leaves the next calls to the event loop, which must not wait for a silent node again."""
        self._cool_down()
        if isinstance(problem, TimeoutError):
            dispatcher.health.mark_silent(node.address)

    def _cool_down(self) -> None:
        self.usable_from_s = max(self.usable_from_s, time.monotonic() + COOLDOWN_S)

    def _read_files(self, read: Callable[[], Any]) -> Any:
        """Calls `read` on the event loop, and returns its result.

        The readers of tokens and certificates ignore every OSError, even a signal handler's.
        """
        try:
            return self._background.run(_call(read), TIMEOUT_S)
        except KVStoreError:
            raise NotExecuted from None

    def _drop_connections(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()


async def _call(function: Callable[[], Any]) -> Any:
    return function()


def _is_busy(dispatcher: Dispatcher, node: NodeInfo) -> bool:
    return dispatcher.health.timer_s(TIMEOUT_S, node.address) > TIMEOUT_S


def _leader_of(dispatcher: Dispatcher, partition: PartitionId) -> NodeInfo | None:
    """Returns the partition's leader, or None if no node has responded for the partition yet."""
    routing, leader = dispatcher.routing, dispatcher.health.leader_of(partition)
    return (
        None if leader is None or not routing.seen_indexes[partition] else routing.nodes.get(leader)
    )


def _requests_by_leader(
    dispatcher: Dispatcher, kind: int, bodies: dict[PartitionId, bytes]
) -> list[tuple[NodeInfo, list[PartitionId], bytes]]:
    """Returns each leader of `bodies`, its partitions and its request. Raises NotExecuted."""
    by_leader: dict[ReplicaId | None, list[PartitionId]] = {}
    for partition in bodies:
        by_leader.setdefault(dispatcher.health.leader_of(partition), []).append(partition)
    requests, routing = [], dispatcher.routing
    for leader, partitions in by_leader.items():
        node = None if leader is None else routing.nodes.get(leader)
        batch = batch_request(routing, kind, partitions, [bodies[each] for each in partitions])
        request = batch.SerializeToString()
        # With more nodes, connecting to one leader could close the connection to another.
        if (
            node is None
            or len(request) >= REQUEST_BYTES_MAX
            or len(routing.nodes) > _CONNECTIONS_MAX
        ):
            raise NotExecuted
        requests.append((node, partitions, request))
    return requests


def _record_indexes(
    dispatcher: Dispatcher, asked: list[PartitionId], response: kv_pb2.BatchResponse, sent_s: float
) -> None:
    for partition, status, index in zip(
        asked, response.statuses[:], response.indexes[:], strict=False
    ):
        if status == _OK:
            dispatcher.routing.raise_seen_index(partition, index)
            dispatcher.indexes.heard_s[partition] = sent_s


def _call_blocking(
    connection: BlockingConnection, headers: bytes, request: bytes, timeout_s: float
) -> bytes:
    """Makes one blocking RPC, and returns the encoded response.

    If the RPC ends with an error status, raises NotExecuted or InDoubt.
    """
    try:
        return connection.call(headers, request, timeout_s)
    except NoResponse as end:
        failure = classify_error(CallFailed(*status_in(decode(end.trailers))))
        if failure.verdict is not RetryVerdict.UNKNOWN:
            raise NotExecuted from None
        raise InDoubt(failure.detail) from None
