"""The outgoing streams of Raft messages to other nodes.

Each peer has one connection, and a queue that forms batches for it (send_queue.py). All queues
share one memory limit, beyond which the longest queue is dropped. Dropping messages is safe,
because Raft recovers from their loss.

A message is offered to the connection before the limit applies, so a message of any size reaches a
peer that reads. For the same reason, the connection to a peer that has stopped reading may hold one
batch beyond the limit, until its keepalive ping times out.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from random import Random
from types import MappingProxyType
from typing import Final

import structlog

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.net.http2.calls import ClientConnection, MessageStream
from kvstore.net.http2.dialer import Dialer
from kvstore.net.http2.traffic import count_packets
from kvstore.net.status import Code
from kvstore.net.wire.batches import BatchEncoder
from kvstore.net.wire.peer import PeerHandshake
from kvstore.security.tls import TlsCredentials
from kvstore.server.service.peer.peer_service import REFUSED_PERMANENTLY, ROUNDS
from kvstore.server.service.peer.send_queue import SendQueue
from kvstore.system.environment import GroupMessage

PEERS_BYTES_DEFAULT: Final = 80 << 20
_CONNECT_TIMEOUT_S: Final = 2.0
_IDLE_S: Final = 5.0
PING_TIMEOUT_S: Final = 3.0
"""The timeout of a keepalive ping, which detects dead connections (`Connection.keep_alive`)."""
_BACKOFF_S_MIN: Final = 0.05
_BACKOFF_S_MAX: Final = 0.25
"""The longest reconnect delay. Short, so that a returning peer is reached quickly; four attempts a
second cost almost nothing."""

HandshakeFactory = Callable[[ReplicaId], PeerHandshake]
"""Returns this node's handshake for a peer."""

_log = structlog.get_logger("kvstore.node")


class PeerStream:
    """The outgoing streams of Raft messages to one peer, which reconnect automatically."""

    def __init__(
        self,
        me: ReplicaId,
        to: ReplicaId,
        addresses: Sequence[str],
        *,
        handshake_for: HandshakeFactory,
        on_refused: Callable[[str], None],
        random: Random,
        tls: TlsCredentials | None = None,
    ) -> None:
        self._tls = tls
        self._to = to
        self.addresses = addresses
        """The peer's addresses, to be tried in turn."""
        self._address = addresses[0]
        self._handshake_for = handshake_for
        self._on_refused = on_refused
        self._random = random
        self.queue: Final = SendQueue()
        self._encoder = BatchEncoder(me, to)
        self._dialer: Dialer | None = None
        self._link: ClientConnection | None = None
        self._short: MessageStream
        self._bulk: MessageStream
        self._has_written = False
        self._reported: dict[str, str] = {}
        """The last logged reason why the peer is unreachable, by address."""
        self._task = asyncio.get_running_loop().create_task(self._run())

    def send(self, messages: Sequence[GroupMessage]) -> None:
        """Writes `messages`, or queues them while the link is down or full. An empty sequence
        sends an empty batch."""
        link = self._link
        is_free = link is not None and not (link.outflow.is_transport_full or self._short.unsent)
        if is_free and self._has_written and self.queue.lets_pass(messages):
            self._write_batch(self._short, messages)
        else:
            self.queue.add(messages)
            self._write()

    def packets(self) -> tuple[int, int]:
        """Returns the packets that the current connection has sent and retransmitted."""
        return (0, 0) if self._link is None else count_packets(self._link.outflow.transport)

    async def close(self) -> None:
        """Ends the stream."""
        self._task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await self._task
        if self._dialer is not None:
            await self._dialer.close()

    async def _run(self) -> None:
        backoff_s = _BACKOFF_S_MIN
        while True:
            for address in tuple(self.addresses):
                self._address = address
                if await self._stream_to(address):
                    backoff_s = _BACKOFF_S_MIN
                await asyncio.sleep(backoff_s * self._random.uniform(0.5, 1.0))
            backoff_s = min(2 * backoff_s, _BACKOFF_S_MAX)

    async def _stream_to(self, address: str) -> bool:
        """Streams message batches to `address`, and reconnects whenever the stream ends.

        Gives up when a connection attempt fails, or when a stream ends right after it was
        opened. Returns whether any stream stayed up for a while.
        """
        dialer = self._dialer = Dialer(
            address,
            connect_timeout_s=_CONNECT_TIMEOUT_S,
            backoff_s_min=0.0,
            backoff_s_max=0.0,
            idle_s=_IDLE_S,
            ping_timeout_s=PING_TIMEOUT_S,
            tls=self._tls,
            is_peer=True,
        )
        has_lasted = False
        while await dialer.connected(_CONNECT_TIMEOUT_S) and dialer.connection is not None:
            if not await self._run_stream(dialer.connection):
                break
            has_lasted = True
            self.queue.clear()
        else:
            self._log_reachability(
                dialer.problem or f"no connection within {_CONNECT_TIMEOUT_S:g} s"
            )
        self.queue.clear()
        await dialer.close()
        return has_lasted

    async def _run_stream(self, link: ClientConnection) -> bool:
        """Writes batches until the stream breaks, and returns whether it stayed up for a while.

        The result shows whether the peer accepted the stream, because a peer ends a refused
        stream at once.
        """
        loop = asyncio.get_running_loop()
        closed: asyncio.Future[tuple[Code, str]] = loop.create_future()

        def on_closed(code: Code, reason: str) -> None:
            if not closed.done():
                closed.set_result((code, reason))

        self._short = link.open_stream(ROUNDS.path, on_closed)
        self._bulk = link.open_stream(ROUNDS.path, on_closed)
        self._has_written = False
        self._link = link
        link.outflow.on_writable = self._write
        stable_timer = loop.call_later(_BACKOFF_S_MAX, self._log_reachability, None)
        try:
            self._write()
            code, reason = await closed
        finally:
            stable_timer.cancel()
            self._link = None
            self._short.cancel()
            self._bulk.cancel()
            self.queue.on_bulk_written()
        has_lasted = loop.time() >= stable_timer.when()
        self._log_reachability(reason or code.name)
        if code is REFUSED_PERMANENTLY:
            self._on_refused(reason)
        return has_lasted

    def _write(self) -> None:
        """Writes the queued messages, usually as one batch, as far as the link has capacity."""
        link, queue = self._link, self.queue
        if link is None or link.outflow.is_transport_full or self._short.unsent:
            return
        if not self._bulk.unsent:
            queue.on_bulk_written()
        if not self._has_written and not queue.is_empty:
            # A peer takes the first batch of a stream for a sign that this node has reconnected.
            self._has_written = True
            self._write_batch(self._bulk, ())
        batch = queue.take_short()
        if batch is not None:
            self._write_batch(self._short, batch)
        while queue.bytes and not link.outflow.is_full:
            self._write_batch(self._bulk, queue.take_bulk())
            if not self._bulk.unsent:
                queue.on_bulk_written()

    def _write_batch(self, stream: MessageStream, messages: Sequence[GroupMessage]) -> None:
        stream.write(self._encoder.encode(self._handshake_for(self._to), messages))

    def _log_reachability(self, reason: str | None) -> None:
        """Logs a change in the peer's reachability, rather than every attempt. `reason` says why
        the peer is unreachable, or is None if it was reached."""
        address = self._address
        if reason is None:
            if self._reported:
                _log.info("peer reached", peer=self._to, address=address)
            self._reported.clear()
        elif self._reported.get(address) != reason:
            _log.warning("peer not reached", peer=self._to, address=address, reason=reason)
            self._reported[address] = reason


class PeerTransport:
    """Sends Raft messages to other nodes over the network, with one `PeerStream` for each peer.
    Implements `Transport`."""

    def __init__(
        self,
        me: ReplicaId,
        handshake_for: HandshakeFactory,
        on_refused: Callable[[str], None],
        random: Random,
        peer_routes: Mapping[str, str] = MappingProxyType({}),
        tls: TlsCredentials | None = None,
        memory_bytes: int = PEERS_BYTES_DEFAULT,
    ) -> None:
        """`handshake_for` returns this node's handshake for a peer. `on_refused` is called if a
        peer rejects this node permanently.

        `peer_routes` maps a peer's address to the address to dial instead. Without `tls`, nothing
        is encrypted. `memory_bytes` limits the unsent messages to all peers together.
        """
        self._memory_bytes = memory_bytes
        self._peer_routes = peer_routes
        self._create_stream = partial(
            PeerStream,
            me,
            handshake_for=handshake_for,
            on_refused=on_refused,
            random=random,
            tls=tls,
        )
        self._streams: dict[ReplicaId, PeerStream] = {}
        self._closing: dict[asyncio.Task[None], None] = {}

    def set_peers(self, peers: Mapping[ReplicaId, Sequence[str]]) -> None:
        """Opens and closes streams so that there is one to each of `peers`, which maps a peer to
        its addresses.

        A stream is reopened if its peer's first address has changed.
        """
        before, self._streams = self._streams, {}
        for replica, announced in peers.items():
            addresses = [self._peer_routes.get(address, address) for address in announced]
            stream = before.get(replica)
            if stream is None or stream.addresses[0] != addresses[0]:
                stream = self._create_stream(to=replica, addresses=addresses)
            stream.addresses = addresses
            self._streams[replica] = stream
        kept = set(map(id, self._streams.values()))
        for stream in before.values():
            if id(stream) not in kept:
                task = asyncio.get_running_loop().create_task(stream.close())
                self._closing[task] = None
                task.add_done_callback(self._closing.pop)

    def send(self, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Sends a batch of messages to `to`. Drops them if the peer is unknown."""
        stream = self._streams.get(to)
        if stream is not None:
            stream.send(messages)
            if stream.queue.bytes:
                self._limit_queues()

    def is_sending(self, to: ReplicaId, group: GroupId) -> bool:
        """Returns whether bulk data of `group` still wait for the link to `to`."""
        stream = self._streams.get(to)
        return stream is not None and stream.queue.holds(group)

    def limit_memory(self, memory_bytes: int) -> None:
        """Sets the limit on the unsent messages to all peers together."""
        self._memory_bytes = memory_bytes

    def packets(self, to: ReplicaId) -> tuple[int, int]:
        """Returns the packets that the connection to `to` has sent and retransmitted."""
        stream = self._streams.get(to)
        return (0, 0) if stream is None else stream.packets()

    def _limit_queues(self) -> None:
        """Drops the queues of the peers that are furthest behind, until the others fit."""
        queues = [stream.queue for stream in self._streams.values()]
        while sum([each.bytes for each in queues]) > self._memory_bytes:
            max(queues, key=lambda each: each.bytes).clear()

    async def close(self) -> None:
        """Ends all streams."""
        await asyncio.gather(*(stream.close() for stream in self._streams.values()), *self._closing)
