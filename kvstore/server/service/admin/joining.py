"""Adds new nodes to the cluster (Admin.Join).

A new node holds no partitions and has no vote. It follows the meta group as a learner, and gets its
share of the partitions later.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kvstore.client.transport.channel import OpenChannel
from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.partition.map import NODES_MAX, ClusterMap, NodeInfo
from kvstore.cluster.partition.meta import AddNode
from kvstore.errors import Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.service.admin.join_client import JoinRequester, Origin
from kvstore.server.service.admin.meta_calls import (
    MetaCalls,
    permanent_refusal,
    require_feature_level,
)
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import Context

JOIN: Final = Method(pb.JoinRequest, pb.JoinResponse)


@dataclass(frozen=True, slots=True)
class JoiningNode:
    """What a node that belongs to no cluster yet reports about itself when it requests to join."""

    node_id: NodeId
    incarnation: int
    """The node's incarnation: the random id in its data directory."""
    address: str
    zone: str
    weight: int


def join_requester(node: JoiningNode, open_channel: OpenChannel, origin: Origin) -> JoinRequester:
    """Returns the sender of the Admin.Join request for `node`."""
    request = pb.JoinRequest(
        node_id=node.node_id,
        life=node.incarnation,
        address=node.address,
        zone=node.zone,
        weight=node.weight,
        level=LEVEL,
    )
    refusal_prefix = f"the cluster refuses to add node {node.node_id}"
    return JoinRequester(JOIN, request, open_channel, refusal_prefix, origin)


class JoinService:
    """Serves Admin.Join: decides whether a node may join."""

    def __init__(
        self,
        this_node: NodeContext,
        calls: MetaCalls,
        handshakes: Mapping[ReplicaId, PeerHandshake],
    ) -> None:
        """`handshakes` has the latest handshake of each node."""
        self._handshakes = handshakes
        self._this_node = this_node
        self._calls = calls

    async def join(self, request: pb.JoinRequest, _context: Context) -> pb.JoinResponse:
        """Adds the calling node to the cluster, and returns its replica id and the cluster map."""
        return await self._calls.run_on_leader(JOIN, request, self._add_node)

    async def _add_node(self, cluster_map: ClusterMap, request: pb.JoinRequest) -> pb.JoinResponse:
        """Adds the node to the cluster map, unless an earlier attempt has already done so."""

        def its_replica(newest: ClusterMap) -> ReplicaId | None:
            node = newest.node(NodeId(request.node_id))
            return None if node is None or node.incarnation != request.life else node.replica

        replica = its_replica(cluster_map)
        if replica is None:
            self._check_may_join(cluster_map, request)
            command = AddNode(
                NodeId(request.node_id),
                request.address,
                request.life,
                request.zone,
                request.weight,
            )
            replica = await self._calls.propose(command, its_replica)
        return pb.JoinResponse(replica_id=replica, map=self._this_node.map_message())

    def _check_may_join(self, cluster_map: ClusterMap, request: pb.JoinRequest) -> None:
        """Raises if the node cannot join."""
        if names := ", ".join(node.node_id for node in cluster_map.unstarted_nodes):
            raise Unavailable(f"nodes can join once all initial nodes have started: start {names}")
        require_feature_level(cluster_map, request.level)
        existing = cluster_map.node(NodeId(request.node_id))
        if existing is not None:
            raise permanent_refusal(self._name_conflict_message(existing))
        if len(cluster_map.nodes) >= NODES_MAX:
            raise permanent_refusal(f"it has {NODES_MAX} nodes, and that is the limit")
        for node in cluster_map.nodes:
            if node.address == request.address and not self._is_silent(node):
                handshake = self._handshakes.get(node.replica)
                if handshake is None or handshake.address != node.address:
                    # That node may have moved, and left its address to the newcomer.
                    raise Unavailable(f"node {node.node_id} has not reported its new address yet")
                raise permanent_refusal(
                    f"node {node.node_id} already uses {node.address}: use another port"
                )

    def _name_conflict_message(self, existing: NodeInfo) -> str:
        """Returns the error message for a join under the name of the node `existing`."""
        name = existing.node_id
        if not self._is_silent(existing):
            return f"another node is called {name}, and is running: give this one another name"
        return (
            f"it has a node {name}, which is unreachable. If its data are lost, start this one with"
            f" --rejoin to take its place; else give this one another name"
        )

    def _is_silent(self, node: NodeInfo) -> bool:
        return self._this_node.host.admission.is_silent(node.replica)
