"""Assigns a new replica id to a node whose data is lost or damaged (Admin.Rejoin).

A node discards its data only if other nodes have it. The meta group refuses to replace the last
copy that the map lists. Its leader also asks the leaders of all affected groups for their committed
voters, because a voter in the map may still be empty.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from kvstore.client.admin.status_fetch import Leaders, leaders_in
from kvstore.client.transport.channel import STATUS, OpenChannel, try_call_nodes
from kvstore.cluster.ids import META_GROUP, NodeId, ReplicaId, group_of, replica_of
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.cluster.partition.meta import ReplaceReplica, SetMetaVoters, why_data_is_needed
from kvstore.errors import Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method
from kvstore.server.service.admin.join_client import (
    JoinRequester,
    Origin,
)
from kvstore.server.service.admin.meta_calls import (
    MetaCalls,
    permanent_refusal,
    require_feature_level,
)
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import Context

REJOIN: Final = Method(pb.RejoinRequest, pb.RejoinResponse)


@dataclass(frozen=True, slots=True)
class RejoinQuery:
    """What a node with lost or damaged data reports about itself when it requests to rejoin."""

    node_id: NodeId
    replica: ReplicaId | None
    """The node's former replica id; None if that is lost, too."""
    incarnation: int
    """The incarnation of the data that the node discards; 0 if the data is lost."""
    new_incarnation: int
    level: int
    """The highest feature level that the node knows."""


def rejoin_requester(
    query: RejoinQuery, open_channel: OpenChannel, origin: Origin
) -> JoinRequester:
    """Returns the sender of the Admin.Rejoin request for `query`."""
    request = pb.RejoinRequest(
        node_id=query.node_id,
        replica_id=query.replica or 0,
        life=query.incarnation,
        new_life=query.new_incarnation,
        level=query.level,
    )
    refusal_prefix = "the cluster assigns this node no new replica id"
    return JoinRequester(REJOIN, request, open_channel, refusal_prefix, origin)


def why_groups_need(cluster_map: ClusterMap, replica: ReplicaId, leaders: Leaders) -> str:
    """Returns which group cannot do without `replica` at the moment, or "" if each has a leader
    and a majority of other voters. `leaders` are the leaders among the other nodes."""
    groups = {META_GROUP: cluster_map.members} | {
        group_of(partition): cluster_map.replicas_of(partition)
        for partition in cluster_map.partitions_of(replica)
    }
    for group, replicas in groups.items():
        name = "the meta group" if group == META_GROUP else f"partition {group - 1}"
        if group not in leaders:
            return f"{name} has no leader"
        _, status = leaders[group]
        voters = set(status.voter_ids)
        others = voters & (set(replicas) - {replica})
        # A voter that is being replaced has given up its data, too.
        if status.is_changing_members or 2 * len(others) <= len(voters):
            return f"{name} is changing its members"
    return ""


class RejoinService:
    """Serves Admin.Rejoin. The leader of the meta group decides; other nodes forward the call.

    If the leader is not certain that a rejoin is safe, it tells the node to retry. The leader
    refuses permanently if the node may hold the last copy of any data.
    """

    def __init__(
        self,
        this_node: NodeContext,
        own_status: Callable[[], pb.StatusResponse],
        open_channel: OpenChannel,
        calls: MetaCalls,
    ) -> None:
        self._this_node = this_node
        self._own_status = own_status
        self._open_channel = open_channel
        self._calls = calls

    async def rejoin(self, request: pb.RejoinRequest, _context: Context) -> pb.RejoinResponse:
        """Gives the calling node a new replica id, and returns the id and the cluster map."""
        return await self._calls.run_on_leader(REJOIN, request, self._replace_replica)

    async def _replace_replica(
        self, cluster_map: ClusterMap, request: pb.RejoinRequest
    ) -> pb.RejoinResponse:
        node = cluster_map.node(NodeId(request.node_id))
        if node is None:
            raise permanent_refusal(
                f"cluster {cluster_map.cluster_id} has no node {request.node_id}: start it with"
                " --join to join as a new one"
            )
        require_feature_level(cluster_map, request.level)

        def new_replica(newest: ClusterMap) -> ReplicaId | None:
            now = newest.node(node.node_id)
            return None if now is None or now.incarnation != request.new_life else now.replica

        replica = new_replica(cluster_map)
        if replica is None:
            self._check_identity(cluster_map, node, request)
            await self._check_copies(cluster_map, node)
            command = ReplaceReplica(node.node_id, node.replica, request.new_life)
            replica = await self._calls.propose(command, new_replica)
        return pb.RejoinResponse(replica_id=replica, map=self._this_node.map_message())

    def _check_identity(
        self, cluster_map: ClusterMap, node: NodeInfo, request: pb.RejoinRequest
    ) -> None:
        """Raises unless the replica to be replaced belongs to the calling node."""
        if request.replica_id >= cluster_map.next_replica:
            raise Unavailable("this node's map of the cluster is not the newest")
        if request.replica_id not in (0, node.replica):
            raise permanent_refusal(
                f"replica {request.replica_id} of node {node.node_id} was replaced by replica"
                f" {node.replica} before"
            )
        if request.life and node.incarnation:
            if request.life != node.incarnation:
                raise permanent_refusal(
                    f"cluster {cluster_map.cluster_id} knows replica {node.replica} of node"
                    f" {node.node_id} by another incarnation"
                )
            return
        # The caller cannot prove its identity, so at least check that the node is not running.
        host = self._this_node.host
        if host.admission.silence_ticks(node.replica) < host.config.election_ticks_min:
            raise Unavailable(f"replica {node.replica} of node {node.node_id} is still running")

    async def _check_copies(self, cluster_map: ClusterMap, node: NodeInfo) -> None:
        """Raises unless every group of `node` has enough other replicas with all committed entries,
        so that the node's data can be discarded safely."""
        reason = why_data_is_needed(cluster_map, node.replica)
        if reason:
            await self._undo_voter_promotion(cluster_map, node.replica)
            raise permanent_refusal(
                f"{reason}. Nothing was touched. Look closer with `kvstore inspect DATA_DIR` on"
                f" {node.node_id}, and with `kvstore status`"
            )
        leaders = await self._fetch_leader_statuses(cluster_map, node)
        if reason := why_groups_need(cluster_map, node.replica, leaders):
            raise Unavailable(reason)

    async def _undo_voter_promotion(self, cluster_map: ClusterMap, replica: ReplicaId) -> None:
        """Undoes an unfinished promotion of `replica` to voter in the meta group.

        A promotion is unfinished if the cluster map lists `replica` as a voter, but the Raft
        configuration does not. The replica has lost its data, so it could never complete the
        promotion. After undoing it, raises Unavailable so that the rejoining node retries.
        """
        if replica not in cluster_map.voters:
            return
        voters = sorted(map(replica_of, self._this_node.host.replicas[META_GROUP].voters))
        if set(voters) <= set(cluster_map.members) - {replica}:
            command = SetMetaVoters(tuple(voters))
            await self._calls.propose(command, lambda _newest: True)
            raise Unavailable("the meta group is changing its members")

    async def _fetch_leader_statuses(self, cluster_map: ClusterMap, excluded: NodeInfo) -> Leaders:
        """Polls the nodes other than `excluded`, and returns the leader and status of each group
        whose leader responds."""
        # Waiting for a silent node could use up the time that other decisions have left this one.
        is_silent = self._this_node.host.admission.is_silent
        addresses = [
            each.address
            for each in cluster_map.nodes
            if each.replica not in (excluded.replica, self._this_node.me)
            and not is_silent(each.replica)
        ]
        responses = await try_call_nodes(self._open_channel, addresses, STATUS, pb.StatusRequest())
        return leaders_in([self._own_status(), *filter(None, responses)])
