"""What a node is given of the world outside it: one of each seam.

A process gives it the real ones (`process.py`), simulation its own. The node is the same.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Protocol

from kvstore.client.transport.channel import OpenChannel
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.net.http2.served_call import Handler
from kvstore.net.wire.peer import Introduction
from kvstore.replica.traces import Spans
from kvstore.storage.engine.engine import Engine
from kvstore.storage.state.sessions import SESSIONS_MAX
from kvstore.system.environment import Clock, FileSystem, GroupMessage, Worker


class Server(Protocol):
    """The node's port, held from the start; serves once it is given services."""

    @property
    def connections(self) -> int:
        """How many are open."""
        ...

    async def start(self, handlers: Sequence[Mapping[str, Handler]]) -> None:
        """Serves `handlers`, each by the path of its method."""
        ...

    async def set_serving(self, *, serving: bool) -> None:
        """What health checks are told."""
        ...

    async def stop(self, grace_s: float | None) -> None:
        """Takes no more calls, and ends those still under way after `grace_s` (None: at once)."""
        ...


class PeerLinks(Protocol):
    """A Transport that is closed with the node."""

    def send(self, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """See Transport."""
        ...

    def follow(self, ways: Mapping[ReplicaId, Sequence[str]]) -> None:
        """Links to exactly these peers from now on, each at the first of its addresses that leads
        to it. Those whose first address stays are not disturbed."""
        ...

    async def close(self) -> None:
        """Ends all links."""
        ...


class OpenPeerLinks(Protocol):
    """Makes the links to the other nodes."""

    def __call__(
        self,
        me: ReplicaId,
        introduce: Callable[[ReplicaId], Introduction],
        on_refused: Callable[[str], None],
        random: Random,
    ) -> PeerLinks:
        """`introduce` says what this node says of itself; `on_refused` is told that a peer will
        never take anything from this node, and why. None are open before `follow`."""
        ...


@dataclass(frozen=True, slots=True)
class Seams:
    """One of each. All are used on the event loop that runs when the node is started."""

    clock: Clock
    files: FileSystem
    random: Random
    """Seeded so that clients cannot guess it: checksums of the commit log are salted with it."""
    process_id: int
    bind: Callable[[str], Server]
    """Takes the port of an address; raises ConfigurationError when it cannot be had."""
    open_engine: Callable[[str], Engine]
    """Opens the engine in a folder."""
    start_log_worker: Callable[[], Worker]
    """Who writes the commit log."""
    start_flush_worker: Callable[[], Worker]
    """Who flushes the engine."""
    open_peer_links: OpenPeerLinks
    open_channel: OpenChannel
    """For the node's own client."""
    call_soon: Callable[[Callable[[], None]], object]
    """Runs the rounds of the host; see HostHooks."""
    warnings: Callable[[], Sequence[str]] = tuple
    """What operators should see to on this machine, in sentences, for the status."""
    sessions_max: int = SESSIONS_MAX
    """Sessions of clients that a partition keeps; the same in all of one world."""
    level: int = LEVEL
    """The highest feature level that the node knows (kvstore/cluster/levels.py)."""
    open_channel_for: Callable[[str], OpenChannel] | None = None
    """Opens channels for calls that a user has made, by its name; empty: nobody has said who calls.
    None: it makes no difference."""
    spans: Spans | None = None
    """Takes the node's part in traces; None: it has none."""
    has_real_peers: bool = False
    """Other nodes have settings of their own, so the node asks them what they require."""
    certificate_expiries: Callable[[], Mapping[str, float]] = dict
    """When the certificates in use expire, in seconds since 1970: "node" and "ca"."""
