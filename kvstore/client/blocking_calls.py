"""Operations on one key, by threads.

The client of a program without asyncio runs on an event loop in a thread of its own. Threads run
the methods of AsyncClient for one key themselves: `BlockingCalls` takes the place of the client's
Core and Dispatcher, and hands only the operation over to the event loop.

That wakes two threads, which takes as long as a third of a get. So a thread that calls alone waits
at a socket of its own instead. This only works in the usual case; all others are left to the real
dispatcher. A write that got no answer goes there under its stamp, so it takes effect once. An
exception may come at any moment, as by Ctrl-C: whatever it interrupts is not used again.

This module is compiled, so arguments that break a rule get as far as their checks only as Any.
"""

from __future__ import annotations

import socket
import time
from asyncio import Future
from collections.abc import Callable
from functools import partial
from threading import Lock
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from kvstore.client.channel import BATCH
from kvstore.client.operations import Section, WriteSection
from kvstore.client.outcomes import Verdict, closed, judge
from kvstore.client.process import cut_off
from kvstore.client.reads import ReadSection
from kvstore.client.view import V
from kvstore.client.write_queue import Session
from kvstore.cluster import levels
from kvstore.cluster.ids import PartitionId
from kvstore.codec.byteslist import CodecError
from kvstore.codec.results import CommandOutcome, Refusal
from kvstore.errors import ClientClosed
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.blocking import REQUEST_BYTES_MAX, BlockingConnection, NoAnswer
from kvstore.net.http2.calls import status_in
from kvstore.net.http2.headers import decode, request_block
from kvstore.net.status import CallFailed
from kvstore.security.tls_contexts import encrypted_to_node

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient
    from kvstore.client.background import Background
    from kvstore.client.core import Core
    from kvstore.client.levels import Receipt

CALLS_BEFORE: Final = 8
"""So many calls go by the event loop first: shorter programs need no more connections."""
CROWDED_S: Final = 0.1
"""After two threads have met, all calls go by the event loop, which sends them together."""
TROUBLE_S: Final = 1.0
"""The same after a call failed: the event loop finds out whom to ask."""
PATIENCE_S: Final = 0.5
"""A node that takes longer may be paused or cut off."""
_CONNECT_S: Final = 0.25
_IDLE_S: Final = 10.0
"""A connection that was not used for so long may have been forgotten on the way."""
_CONNECTIONS_MAX: Final = 16
_TIMEOUT_MS: Final = round(PATIENCE_S * 1000)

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
"""After any other status, a write may have been applied."""


class AskLoop(Exception):
    """The client has not begun: the method has to run on the event loop."""


class NotDone(Exception):
    """An operation was not carried out, and the dispatcher may do it."""


class InDoubt(Exception):
    """A request was sent, and may have been carried out."""


class BlockingCalls:
    """See the module. Of one Client, for all of its threads."""

    near_cache: Final = None

    def __init__(self, core: Core, background: Background) -> None:
        self._core = core
        self._background = background
        self._calls = 0
        self._not_before_s = 0.0
        self._is_off = core.tls is not None and core.tls.files.is_optional
        """All goes by the event loop, which tries both."""
        self._begin()

    def _begin(self) -> None:
        self._turn = Lock()
        self._connections: dict[tuple[str, int], BlockingConnection] = {}
        self._sessions: dict[PartitionId, Session] = {}
        """Without that of a write that is under way."""

    def on_fork(self) -> None:
        """Leaves connections and sessions to the parent."""
        cut_off([each.fileno() for each in self._connections.values() if each.fileno() >= 0])
        self._drop_connections()
        self._begin()

    def _is_alone(self) -> bool:
        """Whether no other thread calls. `_end_turn` has to follow."""
        if self._calls < CALLS_BEFORE:
            self._calls += 1
            return False
        now_s = time.monotonic()
        if now_s < self._not_before_s or self._is_off:
            return False
        if not self._turn.acquire(blocking=False):
            self._not_before_s = now_s + CROWDED_S
            return False
        return True

    def _end_turn(self) -> None:
        if self._is_off:
            self._drop_connections()
        self._turn.release()

    def close(self) -> None:
        """Ends all connections. A call under way goes to the event loop, which ends it."""
        self._is_off = True
        for connection in list(self._connections.values()):
            connection.hang_up()
        if self._turn.acquire(blocking=False):
            self._end_turn()

    def _drop_connections(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()

    def get(self, client: AsyncClient[V], key: Any, timeout_s: Any) -> V | None:
        """The same as a linearizable `client.get`, without its coroutines. Threads run one after
        the other, so each step of one delays all."""
        full: Any = key if type(key) is client._exact else client._full(key)
        try:
            _, deadline_s = self.begun(timeout_s)
        except AskLoop:
            return self._background.run(client.get(key, timeout_s=timeout_s))
        self.routing.limits.check_key(full)
        record = self._record(full, deadline_s)
        return None if record is None else client._value_of(key, record)

    # --- as Core

    def begun(self, timeout_s: Any) -> tuple[BlockingCalls, float]:
        """See Core."""
        dispatcher = self._core.dispatcher
        if dispatcher is None or not dispatcher.is_started:
            raise AskLoop
        self._dispatcher = dispatcher
        self.routing = dispatcher.routing
        core = self._core
        patience_s = core.timeout_s if timeout_s is None else core.patience_s(timeout_s)
        return self, time.monotonic() + patience_s

    async def begin(self, timeout_s: Any) -> tuple[BlockingCalls, float]:
        """See Core."""
        return self.begun(timeout_s)

    # --- as Dispatcher

    def partition_of(self, key: bytes) -> PartitionId:
        """See Dispatcher."""
        return self._dispatcher.partition_of(key)

    async def ask(self, *question: Any) -> Any:
        """See Dispatcher."""
        return self._ask_loop(partial(self._dispatcher.ask, *question))

    async def read(self, key: bytes, deadline_s: float) -> bytes | None:
        """See Dispatcher."""
        return self._record(key, deadline_s)

    def _record(self, key: bytes, deadline_s: float) -> bytes | None:
        if self._is_alone():
            try:
                return self._read(key, deadline_s)
            except (NotDone, InDoubt, CodecError):
                pass
            finally:
                self._end_turn()
        record: bytes | None = self._ask_loop(partial(self._dispatcher.read, key, deadline_s))
        return record

    async def write(
        self,
        code: int,
        key: bytes,
        argument: bytes,
        deadline_s: float,
        receipts: list[Receipt] | None = None,
    ) -> Any:
        """See Dispatcher."""
        if receipts is None and self._is_alone():
            try:
                return self._write(code, key, argument, deadline_s)
            except NotDone:
                pass
            finally:
                self._end_turn()
        return self._ask_loop(
            partial(self._dispatcher.write, code, key, argument, deadline_s, receipts)
        )

    def _ask_loop(self, begin: Callable[[], Future[Any]]) -> Any:
        background = self._background
        return (background.handover or background.start()).ask(begin)

    # --- a thread that calls alone

    def _read(self, key: bytes, deadline_s: float) -> bytes | None:
        section = ReadSection()
        partition = self._add(section, key, deadline_s)
        if section.answer(self._ask(partition, section, deadline_s)) is not None:
            raise NotDone
        record: bytes | None = section.futures[0].result()
        return record

    def _write(self, code: int, key: bytes, argument: bytes, deadline_s: float) -> Any:
        section = WriteSection()
        partition = self._add(section, key, deadline_s)
        section.codes.append(code)
        section.arguments.append(argument)
        section.knows_holds = self.routing.map.level >= levels.ELASTIC
        session = self._sessions.pop(partition, None) or Session(self._core.random)
        session.seal(section, self.routing.floors[partition])
        rest: Section | Refusal | None = section
        doubt: str | None = None
        try:
            rest = section.answer(self._ask(partition, section, deadline_s))
        except (InDoubt, CodecError) as problem:
            doubt = str(problem)
        if isinstance(rest, Refusal) and rest.outcome is CommandOutcome.FORGOTTEN:
            doubt = "the partition has forgotten the write"
        if doubt is not None:
            return self._hand_over(partition, section, doubt)
        if rest is not None:
            raise NotDone
        if section.stamp is not None:
            session.settle(section.stamp)
        self._sessions[partition] = session
        return section.futures[0].result()

    def _add(self, section: Section, key: bytes, deadline_s: float) -> PartitionId:
        section.keys.append(key)
        section.deadlines.append(deadline_s)
        # Nobody else knows of it, unless it is handed over.
        section.futures.append(self._dispatcher.loop.create_future())
        return self._dispatcher.partition_of(key)

    def _hand_over(self, partition: PartitionId, section: WriteSection, doubt: str) -> Any:
        """Has the dispatcher see to a write that may have been applied, and waits for it."""
        section.lost = doubt
        section.tries = 1

        def again() -> Future[Any]:
            self._dispatcher.take_over(partition, section)
            return section.futures[0]

        try:
            return self._ask_loop(again)
        except ClientClosed:
            raise closed(doubt) from None

    # --- at the socket

    def _ask(self, partition: PartitionId, section: Section, deadline_s: float) -> bytes:
        """The result of a section. Raises NotDone or InDoubt."""
        routing = self.routing
        leader = routing.routes[partition].leader
        node = None if leader is None else routing.nodes.get(leader)
        if node is None or not routing.floors[partition]:
            raise NotDone  # nobody has answered for this partition yet
        cluster_id, epoch = routing.header
        request = kv_pb2.BatchRequest(
            cluster_id=cluster_id,
            map_epoch=epoch,
            partition_ids=[partition],
            kinds=[section.wire],  # type: ignore[list-item]  # its number
            bodies=[section.body()],
        ).SerializeToString()
        connection = self._connection_to(node.address)
        opening = request_block(BATCH.path, node.address, _TIMEOUT_MS, self._core.login.headers)
        patience_s = min(PATIENCE_S, deadline_s - time.monotonic())
        if patience_s <= 0 or len(request) >= REQUEST_BYTES_MAX:
            raise NotDone
        try:
            data = _answer(connection, opening, request, patience_s)
            response = kv_pb2.BatchResponse.FromString(data)
        except (OSError, ValueError, DecodeError) as problem:
            self._not_before_s = time.monotonic() + TROUBLE_S
            raise InDoubt(f"{node.node_id} ({node.address}): {problem}") from None
        return self._result(partition, response)

    def _result(self, partition: PartitionId, response: kv_pb2.BatchResponse) -> bytes:
        if response.HasField("map"):
            self._background.call(partial(self._dispatcher.adopt, response.map))
        if not len(response.statuses) == len(response.results) == 1:
            raise InDoubt(f"{len(response.statuses)} sections answered of 1")
        status = response.statuses[0]
        if status in _REFUSED:
            raise NotDone
        if status != _OK:
            raise InDoubt(", ".join(response.details))
        for index in response.indexes:
            self.routing.note_index(partition, index)
        return response.results[0]

    def _secured(self, connected: socket.socket) -> socket.socket:
        """Encrypts a connection as the event loop does."""
        tls = self._core.tls
        return connected if tls is None else encrypted_to_node(tls.calling(), connected)

    def _connection_to(self, address: str) -> BlockingConnection:
        """A connection to where the event loop has one, too."""
        place = self._dispatcher.connections.place_of(address)
        if place is None:
            raise NotDone
        connection = self._connections.get(place)
        now_s = time.monotonic()
        if connection is not None:
            if connection.is_usable and now_s - connection.used_s < _IDLE_S:
                connection.used_s = now_s
                return connection
            del self._connections[place]
            connection.close()
        if len(self._connections) >= _CONNECTIONS_MAX:
            self._drop_connections()
        try:
            connection = BlockingConnection(place, _CONNECT_S, self._secured)
        except OSError:
            self._not_before_s = now_s + TROUBLE_S
            raise NotDone from None
        self._connections[place] = connection
        return connection


def _answer(
    connection: BlockingConnection, opening: bytes, request: bytes, patience_s: float
) -> bytes:
    try:
        return connection.call(opening, request, patience_s)
    except NoAnswer as end:
        failure = judge(CallFailed(*status_in(decode(end.trailers))))
        if failure.verdict is not Verdict.UNKNOWN:
            raise NotDone from None
        raise InDoubt(failure.detail) from None
