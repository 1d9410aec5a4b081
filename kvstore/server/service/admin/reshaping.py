"""Drains and removes nodes, and pauses rebalancing, at an operator's request (Admin.Reshape).

This module changes only the cluster map. The planner then moves partitions
(`control/rebalancer.py`).
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from typing import Final

from kvstore.client.admin.reshaping import RESHAPE
from kvstore.cluster.errors import STILL_HOLDS
from kvstore.cluster.ids import META_GROUP, NodeId, ReplicaId, replica_of
from kvstore.cluster.partition.drain import check_drain, leaderless_partition
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.cluster.partition.meta import MetaCommand, PauseBalance, RemoveNode, SetDraining
from kvstore.cluster.partition.planner_state import WHOLE_CLUSTER
from kvstore.errors import InvalidArgument
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.server.control.rebalancer import Rebalancer
from kvstore.server.service.admin.meta_calls import MetaCalls
from kvstore.server.service.admin.reports import StatusReports
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import Context

ELECTION_WAIT_S: Final = 2.0
"""How long a drain waits for a partition to elect a leader. The call times out soon after."""
_POLL_INTERVAL_S: Final = 0.1
_DONE: Final = pb.ReshapeResponse(is_done=True)


class ReshapeService:
    """Serves Admin.Reshape, which drains and removes nodes and pauses rebalancing. Also describes
    the placement of partitions for the node's status."""

    def __init__(
        self,
        this_node: NodeContext,
        calls: MetaCalls,
        planning: Rebalancer,
        reports: StatusReports,
    ) -> None:
        self._this_node = this_node
        self._calls = calls
        self._planning = planning
        self._reports = reports

    async def reshape(self, request: pb.ReshapeRequest, _context: Context) -> pb.ReshapeResponse:
        """Drains, undrains or removes a node, or pauses or resumes rebalancing, as requested.
        Raises InvalidArgument if that is not possible."""
        return await self._calls.run_on_leader(RESHAPE, request, self._apply_change)

    async def _apply_change(
        self, cluster_map: ClusterMap, request: pb.ReshapeRequest
    ) -> pb.ReshapeResponse:
        if request.HasField("seen_epoch") and request.seen_epoch != cluster_map.epoch:
            return pb.ReshapeResponse(newest_epoch=cluster_map.epoch)
        change = request.change
        if change in (pb.CHANGE_PAUSE, pb.CHANGE_RESUME):
            is_paused = change == pb.CHANGE_PAUSE
            await self._propose_if_needed(
                PauseBalance(is_paused), lambda newest: newest.is_paused == is_paused
            )
            return _DONE
        node = cluster_map.node(NodeId(request.node_id))
        if node is None:
            was_member = request.replica_id != 0  # the client has found the name in a map
            is_removed = was_member and cluster_map.has_replaced(ReplicaId(request.replica_id))
            # A plain removal may be repeated. For a dead node, an unknown name is refused unless
            # the request is a retry: after a typo, the dead node would keep its vote.
            if change == pb.CHANGE_REMOVE or (change == pb.CHANGE_REMOVE_DEAD and is_removed):
                return _DONE
            names = ", ".join(each.node_id for each in cluster_map.nodes)
            raise InvalidArgument(
                f"there is no node {request.node_id or '(no name)'} in this cluster; it has {names}"
            )
        if change in _REMOVALS:
            if request.replica_id not in (0, node.replica):
                raise InvalidArgument(
                    f"node {node.node_id} has rejoined since its removal was requested. Repeat"
                    f" the request to remove the new incarnation"
                )
            return await self._remove(cluster_map, node, is_dead=change == pb.CHANGE_REMOVE_DEAD)
        is_draining = change == pb.CHANGE_DRAIN
        if is_draining and not node.is_draining:
            await self._check_drain(cluster_map, node)
        if not request.is_dry_run:
            await self._set_draining(node, is_draining)
        return _DONE

    async def _remove(
        self, cluster_map: ClusterMap, node: NodeInfo, *, is_dead: bool
    ) -> pb.ReshapeResponse:
        """Takes the next step in removing `node` from the cluster. The response has `is_done=False`
        while the node still holds partitions or a vote in the meta group.

        `is_dead` says that the node will not return, so it need not have been drained first.
        """
        name, held = node.node_id, len(cluster_map.partitions_of(node.replica))
        if is_dead and not self._this_node.host.admission.is_silent(node.replica):
            raise InvalidArgument(
                f"node {name} is not dead: it answers. kvstore node drain {name} empties it first"
            )
        if held and not is_dead:
            raise InvalidArgument(
                f"node {name} {STILL_HOLDS} {held} partitions: kvstore node drain {name} --wait"
                " empties it. If it will not come back, add --dead"
            )
        if not node.is_draining:
            await self._check_drain(cluster_map, node)
            await self._set_draining(node, True)
        if held or self._may_vote(cluster_map, node.replica):
            return pb.ReshapeResponse(is_done=False)
        await self._propose_if_needed(
            RemoveNode(name, node.replica), lambda newest: newest.replica(node.replica) is None
        )
        return _DONE

    def _may_vote(self, cluster_map: ClusterMap, replica: ReplicaId) -> bool:
        """Returns whether the node `replica` might still be a voter of the meta group.

        Checks both the cluster map and the Raft configuration. Such a node must not be removed
        from the cluster yet, because the group would ignore its messages while still counting
        on its vote.
        """
        core = self._this_node.host.replicas[META_GROUP].core
        voters = map(replica_of, core.configuration.voters)
        return replica in cluster_map.voters or core.is_changing_members or replica in voters

    async def _check_drain(self, cluster_map: ClusterMap, node: NodeInfo) -> None:
        """Raises InvalidArgument if the partitions of `node` could not all be moved to other nodes.
        Waits briefly for partitions that are electing a leader."""
        reports, loop = self._reports, asyncio.get_running_loop()
        until_s = loop.time() + ELECTION_WAIT_S
        while True:
            await reports.refresh()
            groups, settings = reports.groups(), self._planning.settings
            reason = check_drain(cluster_map, node.node_id, reports.nodes(), groups, settings)
            if reason:
                raise InvalidArgument(reason)
            partition = leaderless_partition(cluster_map, node.replica, groups)
            if partition is None:
                return
            if loop.time() >= until_s:
                raise InvalidArgument(
                    f"partition {partition} has no leader: too few of its replicas answer"
                )
            await asyncio.sleep(_POLL_INTERVAL_S)

    async def _set_draining(self, node: NodeInfo, is_draining: bool) -> None:
        def is_set(newest: ClusterMap) -> bool:
            now = newest.replica(node.replica)
            return now is None or now.is_draining == is_draining

        await self._propose_if_needed(SetDraining(node.node_id, is_draining), is_set)

    async def _propose_if_needed(
        self, command: MetaCommand, is_applied: Callable[[ClusterMap], bool]
    ) -> None:
        """Proposes `command`, and waits until `is_applied` is true for the cluster map. Does
        nothing if it is already true."""
        newest = self._this_node.host.meta.map
        if newest is None or not is_applied(newest):
            await self._calls.propose(command, lambda newest: is_applied(newest) or None)

    def shape(self) -> pb.Shape | None:
        """Returns the number of partitions on each node and the state of rebalancing, or None
        unless this node leads the meta group."""
        host, cluster_map = self._this_node.host, self._this_node.host.meta.map
        if cluster_map is None or not host.replicas[META_GROUP].is_leader:
            return None
        waiting = self._planning.last_plan.waiting
        moving = [info for info in cluster_map.partitions if info.is_moving]
        coming = Counter(replica_of(info.coming) for info in moving)
        return pb.Shape(
            nodes=[
                pb.NodeShape(
                    replica_id=node.replica,
                    zone=node.zone,
                    weight=node.weight,
                    is_draining=node.is_draining,
                    votes=node.replica in cluster_map.voters,
                    partitions=len(cluster_map.partitions_of(node.replica)),
                    coming=coming[node.replica],
                    silent_s=self._reports.silent_s(node.replica),
                    waiting=waiting.get(node.replica, ""),
                )
                for node in cluster_map.nodes
            ],
            is_paused=cluster_map.is_paused,
            moves=len(moving),
            is_settled=self._planning.is_settled,
            waiting=waiting.get(WHOLE_CLUSTER, ""),
            replication_factor=cluster_map.settings.replication_factor,
        )


_REMOVALS: Final = (pb.CHANGE_REMOVE, pb.CHANGE_REMOVE_DEAD)
