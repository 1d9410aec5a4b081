"""Records what nodes report about themselves in the cluster map. Runs on the meta leader.

The map gets each node's address and the random id of its data (incarnation), and a higher feature
level once all nodes support it.
"""

from collections.abc import Mapping, Sequence
from typing import Final

import structlog

from kvstore.cluster.addresses import address_changes
from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.cluster.levels import LEVEL, can_raise_level
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import (
    MetaCommand,
    RaiseLevel,
    RecordAddresses,
    RecordIncarnations,
)
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.control.leader_balancer import applied_map
from kvstore.server.replica.host import Host

_log: Final = structlog.get_logger("kvstore.node")


class NodeRecorder:
    """Proposes the meta commands that update the cluster map from the nodes' handshakes."""

    def __init__(self, host: Host, handshakes: Mapping[ReplicaId, PeerHandshake]) -> None:
        """Creates a recorder that acts while `host` leads the meta group.

        `handshakes` holds the details that each node reported about itself. It covers this node
        and every peer that has connected to this node.
        """
        self._host = host
        self._handshakes = handshakes

    def tick(self) -> None:
        """Proposes updates for the node details that are missing from the cluster map.

        These details are the nodes' incarnations (the random ids of their data), their
        addresses, and the cluster's feature level. Does nothing unless this node leads the meta
        group. Call this after the host's tick.
        """
        if self._host.ticks % self._host.config.heartbeat_ticks:
            return
        cluster_map = applied_map(self._host)
        if cluster_map is None or not self._host.replicas[META_GROUP].is_leader:
            return
        for command in self._pending_commands(cluster_map):
            try:
                self._host.propose_meta(command)
            except ProposalRefused:
                return  # the next tick tries again
            _log.info("recording the details of nodes in the map", command=command)

    def _pending_commands(self, cluster_map: ClusterMap) -> Sequence[MetaCommand]:
        """Returns the next commands needed to bring the cluster map up to date."""
        incarnations = {
            replica: handshake.incarnation
            for replica, handshake in sorted(self._handshakes.items())
            if (node := cluster_map.replica(replica)) is not None
            and not node.incarnation
            and handshake.level >= cluster_map.level  # it may have called before the map existed
        }
        if incarnations:
            return [RecordIncarnations(incarnations)]
        alive = {
            replica: handshake
            for replica, handshake in sorted(self._handshakes.items())
            if self._host.contacts.is_alive(replica)
        }
        levels = {replica: handshake.level for replica, handshake in alive.items()}
        raises = [
            RaiseLevel(level + 1)
            for level in range(cluster_map.level, LEVEL)
            if can_raise_level(level, cluster_map.members, levels)
        ]
        if raises:
            return raises
        addresses = {
            replica: handshake.address for replica, handshake in alive.items() if handshake.address
        }
        moved = address_changes(cluster_map, addresses)
        return [RecordAddresses(moved)] if moved else []
