"""The interfaces through which a node reaches the outside world.

`process.py` supplies the real implementations and the simulation supplies its own, so both run the
same node code.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from random import Random
from typing import Protocol

from kvstore.client.transport.channel import OpenChannel
from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.generated.kvstore.v1.kv_pb2 import BatchRequest
from kvstore.net.http2.handler import Handler
from kvstore.net.wire.peer import PeerHandshake
from kvstore.security.expiry import CertificateExpiry
from kvstore.security.login import Login
from kvstore.server.replica.traces import SpanFactory
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.state.sessions import SESSIONS_MAX
from kvstore.system.environment import Clock, FileSystem, GroupMessage, Worker


class Server(Protocol):
    """The node's port. It is bound on creation, and serves after `start`."""

    on_activity: Callable[[], None]
    """Called for each new call and each opened or closed connection, of which one turn of the event
    loop may bring thousands."""

    @property
    def connections(self) -> int:
        """The number of open connections."""
        ...

    async def start(self, handlers: Sequence[Mapping[str, Handler]]) -> None:
        """Starts serving `handlers`, which are keyed by method path."""
        ...

    async def set_serving(self, *, serving: bool) -> None:
        """Sets the status that health checks report."""
        ...

    def announce_overload(self, delay_ms: int) -> None:
        """Tells the connected clients, also the idle ones, that the node is overloaded."""
        ...

    async def stop(self, grace_s: float | None) -> None:
        """Refuses new calls, and cancels those in flight after `grace_s` (None: at once)."""
        ...


class PeerLinks(Protocol):
    """The connections over which a node sends Raft messages to its peers."""

    def send(self, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Implements `Transport.send`: sends `messages` to the peer `to`, best effort."""
        ...

    def is_sending(self, to: ReplicaId, group: GroupId) -> bool:
        """Implements `Transport.is_sending`."""
        ...

    def limit_memory(self, memory_bytes: int) -> None:
        """Sets the limit on the unsent messages to all peers together."""
        ...

    def packets(self, to: ReplicaId) -> tuple[int, int]:
        """Returns how many packets the connection to `to` has sent, and how many of them were
        retransmissions; zeros if that is unknown."""
        ...

    def set_peers(self, peers: Mapping[ReplicaId, Sequence[str]]) -> None:
        """Keeps links to exactly these peers from now on, each at the first of its addresses that
        works. A link whose first address is unchanged is left alone.
        """
        ...

    async def close(self) -> None:
        """Closes all links."""
        ...


class OpenPeerLinks(Protocol):
    """A factory for the links to the other nodes."""

    def __call__(
        self,
        me: ReplicaId,
        introduce: Callable[[ReplicaId], PeerHandshake],
        on_refused: Callable[[str], None],
        random: Random,
    ) -> PeerLinks:
        """Returns the links, none of which opens before the first call of `set_peers`.

        `introduce` returns this node's handshake for a peer. `on_refused` gets the reason when a
        peer rejects this node permanently.
        """
        ...


@dataclass(frozen=True, slots=True)
class NodeDependencies:
    """A node's access to clock, disk, threads and network, all used on the node's event loop."""

    clock: Clock
    files: FileSystem
    random: Random
    """The random source. Must be unpredictable to clients, because it salts the commit log's
    checksums."""
    process_id: int
    bind: Callable[[str], Server]
    """Binds an address; raises ConfigurationError on failure."""
    open_engine: Callable[[str], Engine]
    """Opens the engine in a directory."""
    read_engine: Callable[[str], AbstractContextManager[Engine | None]]
    """Opens the engine in a directory without changing its data; gives None if there is none."""
    start_log_worker: Callable[[], Worker]
    """Starts the worker that writes the commit log."""
    start_flush_worker: Callable[[], Worker]
    """Starts the worker that flushes the engine."""
    start_watermark_worker: Callable[[], Worker]
    """Starts the worker that saves the watermarks."""
    start_readers: Callable[[], Worker]
    """Starts the worker whose threads read ahead from the engine."""
    open_peer_links: OpenPeerLinks
    open_channel: OpenChannel
    """Opens channels for the node's own clients."""
    call_soon: Callable[[Callable[[], None]], object]
    """Schedules the host's rounds on the event loop."""
    warnings: Callable[[], Sequence[str]] = tuple
    """Returns the warnings about this machine that the node's status shows."""
    sessions_max: int = SESSIONS_MAX
    """The most client sessions that a partition keeps. Must be equal on all nodes of a cluster."""
    level: int = LEVEL
    """The highest feature level that the node supports (kvstore/cluster/levels.py)."""
    founding_level: int = LEVEL
    """The highest feature level of a new cluster. The simulator lowers it, to imitate old data."""
    open_channel_for: Callable[[Login], OpenChannel] | None = None
    """Given a forwarding login, opens channels that forward its user's calls. If None,
    `open_channel` serves all users.
    """
    spans: SpanFactory | None = None
    """Receives the node's trace spans; None turns tracing off."""
    has_real_peers: bool = False
    """Whether peers have their own settings, so that the node must ask what they require."""
    certificate_expiries: Callable[[], Mapping[str, CertificateExpiry]] = dict
    """Returns the expiry of the certificates in use, under "node" and "ca"."""
    traffic: Callable[[], tuple[int, int]] = lambda: (0, 0)
    """Returns how many bytes the node has sent and received on all its connections."""
    cpu_s: Callable[[], float] = float
    """Returns the CPU time that the thread of the event loop has used."""
    machine: str = ""
    """An id that all nodes of this machine share; empty if unknown."""
    on_call_start: Callable[[BatchRequest], None] | None = None
    """Gets each `Batch` call as it starts, so that a simulation can charge its CPU time."""
