"""Keeps log entries and snapshots from a peer whose release might not understand them.

A cluster is founded at the level of the initial nodes that run, so one that starts later may have
an older release. Its peers refuse its messages, but it would still accept theirs.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.cluster.levels import may_send_entries
from kvstore.cluster.raft.messages import AppendRequest
from kvstore.codec.peer.host_messages import SnapshotChunk
from kvstore.server.node.local_member import first_logged_map
from kvstore.server.node.peers import Peers
from kvstore.server.replica.host import Host
from kvstore.system.environment import GroupMessage, PeerMessage


class LevelGate:
    """The host's transport. It drops what a peer must not store, which Raft sends again later."""

    def __init__(self, peers: Peers, level: int, host: Callable[[], Host]) -> None:
        """`level` is the highest feature level that this node supports."""
        self._links = peers.links
        self._handshakes = peers.handshakes
        self._level = level
        self._host = host
        self.is_sending: Final = peers.links.is_sending

    def send(self, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Implements `Transport.send`."""
        handshake = self._handshakes.get(to)
        announced = None if handshake is None else handshake.level
        if announced != self._level:
            harmless = [each for each in messages if not _has_data(each[1])]
            if len(harmless) < len(messages) and not self._may_store(to, announced):
                messages = harmless
        self._links.send(to, messages)

    def _may_store(self, peer: ReplicaId, announced: int | None) -> bool:
        host = self._host()
        # A first map counts once it is in the log, because the peer would help to commit it.
        cluster_map = host.meta.map or first_logged_map(host.replicas[META_GROUP].log)
        if cluster_map is None:
            return True
        node = cluster_map.replica(peer)
        has_started = node is None or node.incarnation != 0
        return may_send_entries(cluster_map.level, announced, has_started=has_started)


def _has_data(message: PeerMessage) -> bool:
    if isinstance(message, AppendRequest):
        return bool(message.entries)
    return isinstance(message, SnapshotChunk)
