"""Collects reports on all nodes and on the groups that they lead, for the planner.

The leader of the meta group polls the status of all nodes while there is something to plan.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from kvstore.client.admin.status_fetch import STATUS_TIMEOUT_S, group_rates, leaders_in
from kvstore.client.transport.channel import STATUS, OpenChannel, try_call_nodes
from kvstore.cluster.ids import GroupId, MemberId, PartitionId, ReplicaId
from kvstore.cluster.partition.hot_partitions import hot_partitions
from kvstore.cluster.partition.planner_state import GroupReport, NodeObservation, partition_rates
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.server.service.node_context import NodeContext


class StatusReports:
    """Polls the status of all nodes, and converts the latest responses to the node and group
    reports from which `control/rebalancer.py` plans moves."""

    def __init__(
        self,
        this_node: NodeContext,
        own_status: Callable[[], pb.StatusResponse],
        open_channel: OpenChannel,
    ) -> None:
        self._this_node = this_node
        self._own_status = own_status
        self._open_channel = open_channel
        self._statuses: dict[ReplicaId, pb.StatusResponse] = {}
        self._poll_task: asyncio.Task[None] | None = None
        self.count = 0
        """The number of completed polls, whether or not all nodes responded."""

    def start_poll(self) -> bool:
        """Starts polling all nodes for their status. Returns False if a poll is still running."""
        if self._poll_task is not None and not self._poll_task.done():
            return False
        self._poll_task = asyncio.get_running_loop().create_task(self._poll_nodes())
        return True

    async def refresh(self) -> None:
        """Polls all nodes for their status, and waits for the responses.

        If a poll is already running, waits for it to finish and then starts a new poll.
        """
        is_new = False
        while not is_new:
            is_new = self.start_poll()
            if self._poll_task is not None:
                await asyncio.shield(self._poll_task)

    async def _poll_nodes(self) -> None:
        cluster_map = self._this_node.host.meta.map
        if cluster_map is None:
            return
        others = [node for node in cluster_map.nodes if node.replica != self._this_node.me]
        addresses = [node.address for node in others]
        responses = await try_call_nodes(self._open_channel, addresses, STATUS, pb.StatusRequest())
        self._statuses = {
            ReplicaId(status.replica_id): status
            for status in (self._own_status(), *responses)
            if status is not None
        }
        self.count += 1

    def nodes(self) -> dict[ReplicaId, NodeObservation]:
        """Returns, for each node, the time since its last message, and its free space, zone and
        weight as of the last poll."""
        cluster_map = self._this_node.host.meta.map
        return {
            node.replica: self._node_report(node.replica)
            for node in (() if cluster_map is None else cluster_map.nodes)
        }

    def _node_report(self, replica: ReplicaId) -> NodeObservation:
        silent_s, status = self.silent_s(replica), self._statuses.get(replica)
        accepts_entries = self._this_node.host.contacts.accepts_entries(replica)
        if status is None:
            return NodeObservation(silent_s, accepts_entries=accepts_entries)
        return NodeObservation(
            silent_s,
            status.free_bytes or None,
            status.zone if status.HasField("zone") else None,
            status.weight if status.HasField("weight") else None,
            accepts_entries and not status.short_of_space,
        )

    def silent_s(self, replica: ReplicaId) -> float:
        """Returns the seconds since the last message from the node with the id `replica`."""
        ticks = self._this_node.host.admission.silence_ticks(replica)
        return ticks * self._this_node.tick_ms / 1000

    def groups(self) -> dict[GroupId, GroupReport]:
        """Returns the leader, voters, up-to-date members, estimated size and load of each Raft
        group that had a leader at the last poll."""
        rates = group_rates(list(self._statuses.values()))
        return {
            group: GroupReport(
                leader,
                frozenset(map(MemberId, status.voter_member_ids)),
                frozenset(map(MemberId, status.ready_member_ids)),
                self._partition_bytes(leader),
                sum(rates[group][:2]),
            )
            for group, (leader, status) in leaders_in(list(self._statuses.values())).items()
        }

    async def hot_partitions(self) -> list[PartitionId]:
        """Polls the nodes, and returns the partitions with much of the load, hottest first. If a
        node is slow to respond, the previous poll decides."""
        with suppress(TimeoutError):
            async with asyncio.timeout(STATUS_TIMEOUT_S):
                await self.refresh()
        cluster_map = self._this_node.host.meta.map
        return hot_partitions(partition_rates(cluster_map, self.groups())) if cluster_map else []

    def _partition_bytes(self, leader: ReplicaId) -> int:
        """Estimates the size of a partition as the average on node `leader`.

        Keys are hashed, so partitions have similar sizes.
        """
        status = self._statuses[leader]
        return status.data_bytes // max(1, len(status.replicas) - 1)

    async def close(self) -> None:
        """Cancels the running poll."""
        if self._poll_task is not None:
            self._poll_task.cancel()
            await asyncio.gather(self._poll_task, return_exceptions=True)
