"""The links between simulated nodes: message batches on streams that can break."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final, Protocol

from xxhash import xxh3_64_intdigest

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.net.status import CallFailed
from kvstore.net.wire.batches import BatchEncoder
from kvstore.net.wire.peer import PeerHandshake
from kvstore.proof.simulation.runtime.network import SimulatedNetwork
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import SimulatedServer
from kvstore.proof.simulation.runtime.sockets import Outgoing, SimulatedSocket
from kvstore.server.service.peer.peer_service import REFUSED_PERMANENTLY, ROUNDS
from kvstore.server.service.peer.peer_transport import PING_TIMEOUT_S
from kvstore.server.service.peer.send_queue import SendQueue
from kvstore.system.environment import GroupMessage

_BACKOFF_S_MIN: Final = 0.05
_BACKOFF_S_MAX: Final = 0.25
_PROBED_AFTER_S: Final = 1.0
"""A connection that is silent for this long is dropped, if a new one works (`Dialer`)."""


class MachineDirectory(Protocol):
    """Finds machines and servers by address."""

    def machine_at(self, address: str) -> str:
        """Returns the name of the machine at `address`."""
        ...

    def has_power(self, machine: str) -> bool:
        """Returns whether the machine has power. If so, its OS replies for dead processes."""
        ...

    def server_on(self, machine: str) -> SimulatedServer | None:
        """Returns the server of the process on `machine`, or None if there is none."""
        ...

    def relayed_address(self, relay: str, node_id: str) -> str | None:
        """Returns where the node on `relay` forwards a tunnel to `node_id`; None if it refuses."""
        ...


@dataclass(slots=True)
class _Connection:
    """A connection to a peer, which writes one short and one bulk batch at a time."""

    to: ReplicaId
    stream: int
    target: str
    socket: SimulatedSocket
    encoder: BatchEncoder
    queue: SendQueue = field(default_factory=SendQueue)
    is_writing_short: bool = False
    is_writing_bulk: bool = False


class SimulatedLinks:
    """Sends a simulated node's message batches to its peers. Implements `PeerLinks`."""

    def __init__(
        self,
        *,
        loop: ProcessLoop,
        network: SimulatedNetwork,
        directory: MachineDirectory,
        machine: str,
        on_send: Callable[[ReplicaId, Sequence[GroupMessage]], None],
        new_stream: Callable[[], int],
        me: ReplicaId,
        introduce: Callable[[ReplicaId], PeerHandshake],
        on_refused: Callable[[str], None],
        random: Random,
    ) -> None:
        self._loop = loop
        self._network = network
        self._directory = directory
        self._machine = machine
        self._on_send = on_send
        self._new_stream = new_stream
        self._me = me
        self._introduce = introduce
        self._on_refused = on_refused
        self._random = random
        self._addresses: dict[ReplicaId, Sequence[str]] = {}
        self._failed_attempts: dict[ReplicaId, int] = {}
        """By peer: the number of failed attempts, which selects the next address to try."""
        self._streams: dict[ReplicaId, int] = {}
        self._connections: dict[tuple[int, str], _Connection] = {}
        """By stream and target machine."""
        self._broken_until_s: dict[ReplicaId, float] = {}
        self._silent_since_s: dict[ReplicaId, float] = {}
        """By peer: since when its current address has been unreachable."""
        self.is_closed = False

    def set_peers(self, peers: Mapping[ReplicaId, Sequence[str]]) -> None:
        """Updates the peers' addresses, and reconnects to each peer whose first address changed."""
        before, self._addresses = self._addresses, dict(peers)
        streams, self._streams = self._streams, {}
        for to, known_at in peers.items():
            if to in before and before[to][0] == known_at[0]:
                self._streams[to] = streams[to]
            else:
                self._streams[to] = self._new_stream()
                self._failed_attempts[to] = 0
                self._silent_since_s.pop(to, None)
        self._close_unused_sockets()

    def send(self, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Sends one message batch to a peer. The batch is dropped while the stream backs off."""
        if self.is_closed or to not in self._streams:
            return
        if messages:
            self._on_send(to, messages)
        broken_until_s = self._broken_until_s.get(to)
        if broken_until_s is not None and broken_until_s > self._loop.time():
            return
        stream = self._streams[to]
        addresses = self._addresses[to]
        target = self._directory.machine_at(addresses[self._failed_attempts[to] % len(addresses)])
        connection = self._connections.get((stream, target))
        if connection is None:
            socket = SimulatedSocket(self._network, self._loop, (self._machine, target))
            socket.on_stalled = partial(self._on_stalled, to, stream, target)
            connection = _Connection(to, stream, target, socket, BatchEncoder(self._me, to))
            self._connections[stream, target] = connection
        connection.queue.add(messages)
        self._write(connection)

    def is_sending(self, to: ReplicaId, group: GroupId) -> bool:
        """Returns whether bulk data of `group` still wait for the link to `to`."""
        return any(each.to == to and each.queue.holds(group) for each in self._connections.values())

    def limit_memory(self, memory_bytes: int) -> None:
        """Does nothing: simulated links have no common limit."""

    def packets(self, to: ReplicaId) -> tuple[int, int]:
        """Returns the packets that the link to `to` has sent and retransmitted."""
        for connection in self._connections.values():
            if connection.to == to:
                link = self._network.link(self._machine, connection.target)
                return link.packets, int(link.retransmitted_packets)
        return 0, 0

    def _write(self, connection: _Connection) -> None:
        """Writes the queued messages as far as the socket has capacity, as `PeerStream` does."""
        if connection.is_writing_short:
            return
        batch = connection.queue.take_short()
        if batch is not None:
            connection.is_writing_short = True
            self._write_batch(connection, batch, is_short=True)
        while connection.queue.bytes and not connection.is_writing_bulk:
            connection.is_writing_bulk = True
            self._write_batch(connection, connection.queue.take_bulk(), is_short=False)

    def _write_batch(
        self, connection: _Connection, messages: Sequence[GroupMessage], *, is_short: bool
    ) -> None:
        to = connection.to
        waiting: Outgoing | None = None
        data = connection.encoder.encode(self._introduce(to), messages)
        digest = xxh3_64_intdigest(data)

        def on_sent() -> None:
            if is_short:
                connection.is_writing_short = False
            else:
                connection.is_writing_bulk = False
                connection.queue.on_bulk_written()
            self._on_batch_sent(
                to, connection.stream, connection.target, data, len(messages), digest
            )
            if waiting is not None and not connection.queue.is_empty:
                self._loop.deliver(partial(self._write, connection))

        waiting = connection.socket.write(len(data), on_sent, overtakes=is_short)

    def _close_unused_sockets(self) -> None:
        for key in [each for each in self._connections if each[0] not in self._streams.values()]:
            self._connections.pop(key).socket.close()

    def _on_stalled(self, to: ReplicaId, stream: int, target: str, stalled_s: float) -> None:
        """Drops a connection on which nothing moves, as its keep-alive would."""
        is_cut = self._network.link(self._machine, target).cuts
        if stalled_s >= (PING_TIMEOUT_S if is_cut else _PROBED_AFTER_S):
            self._on_stream_failed(to, stream)

    def _on_batch_sent(
        self, to: ReplicaId, stream: int, target: str, data: bytes, count: int, digest: int
    ) -> None:
        """Hands a batch of `count` messages that has left its socket to the network."""
        delivery = self._network.send_batch(
            self._machine, target, lambda: self._on_batch_arrived(to, stream, target, data)
        )
        self._loop.kernel.record("send", self._machine, target, count, digest, delivery)
        now_s, server = self._loop.time(), self._directory.server_on(target)
        answers_pings = delivery != "cut" and not (server is not None and server.loop.is_paused)
        if answers_pings:
            self._silent_since_s.pop(to, None)
        elif (
            now_s - self._silent_since_s.setdefault(to, now_s) >= PING_TIMEOUT_S
            and len(self._addresses[to]) > 1
        ):
            self._on_stream_failed(to, stream)

    async def close(self) -> None:
        """Stops sending."""
        self.is_closed = True

    def _on_batch_arrived(self, to: ReplicaId, stream: int, target: str, data: bytes) -> None:
        """Delivers a message batch at the target machine. Its process gets it when it next runs."""
        server = self._directory.server_on(target)
        if server is None:
            if len(self._addresses.get(to, ())) > 1:
                self._network.send_batch(
                    target, self._machine, lambda: self._on_stream_failed(to, stream)
                )
            return

        def receive() -> None:
            self._loop.kernel.record("receive", target, self._machine, stream, len(data))
            refusal = server.receive_batch((self._machine, stream), ROUNDS.path, data)
            if refusal is not None:
                self._network.send_batch(
                    target, self._machine, lambda: self._on_stream_failed(to, stream, refusal)
                )

        server.loop.deliver(receive)

    def _on_stream_failed(
        self, to: ReplicaId, stream: int, refusal: CallFailed | None = None
    ) -> None:
        """Replaces a refused or failed stream: the peer's next address is tried after a backoff."""
        if self._streams.get(to) == stream and not self._loop.is_dead and not self.is_closed:
            self._failed_attempts[to] += 1
            self._silent_since_s.pop(to, None)
            if refusal is not None and refusal.code is REFUSED_PERMANENTLY:
                self._loop.call_soon(self._on_refused, refusal.details)
            self._streams[to] = self._new_stream()
            self._close_unused_sockets()
            backoff_s = self._random.uniform(_BACKOFF_S_MIN, _BACKOFF_S_MAX)
            self._broken_until_s[to] = self._loop.time() + backoff_s
