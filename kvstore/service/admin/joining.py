"""Adds new nodes to the cluster (Admin.Join).

A new node holds no partitions and has no vote. It follows the meta group as a learner, and gets its
share of the partitions later.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore.client.transport.channel import OpenChannel
from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.levels import ELASTIC, LEVEL
from kvstore.cluster.partition.map import NODES_MAX, ClusterMap, NodeInfo
from kvstore.cluster.partition.meta import AddNode
from kvstore.errors import Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.wire.peer import Introduction
from kvstore.service.admin.join_client import Asking, Place
from kvstore.service.admin.meta_calls import MetaCalls, never, require_release
from kvstore.service.node_view import NodeView
from kvstore.service.rpc.handlers import Context

JOIN: Final = Method(pb.JoinRequest, pb.JoinResponse)


@dataclass(frozen=True, slots=True)
class Newcomer:
    """What a node that belongs to no cluster yet reports about itself when it requests to join."""

    node_id: NodeId
    incarnation: int
    """The node's incarnation: the random id in its data directory."""
    address: str
    zone: str
    weight: int


async def ask_to_join(
    newcomer: Newcomer, endpoints: Sequence[str], open_channel: OpenChannel, random: Random
) -> Place:
    """Sends Admin.Join to `endpoints` until the cluster decides, and returns the identity assigned
    to `node`. Raises ConfigurationError if the cluster refuses."""
    request = pb.JoinRequest(
        node_id=newcomer.node_id,
        life=newcomer.incarnation,
        address=newcomer.address,
        zone=newcomer.zone,
        weight=newcomer.weight,
        level=LEVEL,
    )
    no = f"the cluster refuses to add node {newcomer.node_id}"
    return await Asking(JOIN, request, open_channel, no).ask(endpoints, random)


def require_elastic(cluster_map: ClusterMap, levels: Mapping[ReplicaId, int]) -> None:
    """Raises unless the cluster's feature level allows membership changes.

    `levels` are the feature levels that nodes have announced. The error names the nodes that are
    too old or have not been heard from.
    """
    if cluster_map.level >= ELASTIC:
        return
    older = [n.node_id for n in cluster_map.nodes if levels.get(n.replica, ELASTIC) < ELASTIC]
    if older:
        raise never(
            "the nodes of a cluster can only change when all run the new release. Upgrade first:"
            f" {', '.join(older)}"
        )
    unheard = [n.node_id for n in cluster_map.nodes if n.replica not in levels]
    raise Unavailable(
        "the nodes of a cluster can only change when all have reported that they run the new"
        " release" + (f"; no report yet from: {', '.join(unheard)}" if unheard else "")
    )


class JoinService:
    """Serves Admin.Join: decides whether a node may join."""

    def __init__(
        self,
        view: NodeView,
        calls: MetaCalls,
        levels: Callable[[], Mapping[ReplicaId, int]],
        met: Mapping[ReplicaId, Introduction],
    ) -> None:
        """`levels` returns the feature levels that other nodes have announced to this one.
        `handshakes` has the latest handshake of each node."""
        self._met = met
        self._view = view
        self._calls = calls
        self._levels = levels

    async def join(self, request: pb.JoinRequest, _context: Context) -> pb.JoinResponse:
        """Adds the calling node to the cluster, and returns its replica id and the cluster map."""
        return await self._calls.answer(JOIN, request, self._decide)

    async def _decide(self, cluster_map: ClusterMap, request: pb.JoinRequest) -> pb.JoinResponse:
        """Adds the node to the cluster map, unless an earlier attempt has already done so."""

        def its_replica(newest: ClusterMap) -> ReplicaId | None:
            node = newest.node(NodeId(request.node_id))
            return None if node is None or node.incarnation != request.life else node.replica

        replica = its_replica(cluster_map)
        if replica is None:
            self._check(cluster_map, request)
            command = AddNode(
                NodeId(request.node_id),
                request.address,
                request.life,
                request.zone,
                request.weight,
            )
            replica = await self._calls.propose(command, its_replica)
        return pb.JoinResponse(replica_id=replica, map=self._view.map_message())

    def _check(self, cluster_map: ClusterMap, request: pb.JoinRequest) -> None:
        """Raises if the node cannot join."""
        require_elastic(cluster_map, self._levels())
        require_release(cluster_map, request.level)
        namesake = cluster_map.node(NodeId(request.node_id))
        if namesake is not None:
            raise never(self._taken(namesake))
        if len(cluster_map.nodes) >= NODES_MAX:
            raise never(f"it has {NODES_MAX} nodes, and that is the limit")
        for node in cluster_map.nodes:
            if node.address == request.address and not self._is_silent(node):
                said = self._met.get(node.replica)
                if said is None or said.address != node.address:
                    # That node may have moved, and left its address to the newcomer.
                    raise Unavailable(f"node {node.node_id} has not reported its new address yet")
                raise never(f"node {node.node_id} already uses {node.address}: use another port")

    def _taken(self, namesake: NodeInfo) -> str:
        """Returns the error message for a join under the name of the node `existing`."""
        name = namesake.node_id
        if not self._is_silent(namesake):
            return f"another node is called {name}, and is running: give this one another name"
        return (
            f"it has a node {name}, which is unreachable. If its data are lost, start this one with"
            f" --rejoin to take its place; else give this one another name"
        )

    def _is_silent(self, node: NodeInfo) -> bool:
        return self._view.host.admission.is_silent(node.replica)
