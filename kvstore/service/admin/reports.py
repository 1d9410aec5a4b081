"""Collects reports on all nodes and on the groups that they lead, for the planner.

The leader of the meta group polls the status of all nodes while there is something to plan.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from kvstore.client.admin.status import leaders_in
from kvstore.client.transport.channel import STATUS, OpenChannel, ask_nodes
from kvstore.cluster.ids import GroupId, MemberId, ReplicaId
from kvstore.cluster.partition.outlook import GroupReport, NodeReport
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.service.node_view import NodeView


class StatusReports:
    """Polls the status of all nodes, and converts the latest responses to the node and group
    reports from which `control/rebalancer.py` plans moves."""

    def __init__(
        self,
        view: NodeView,
        own_status: Callable[[], pb.StatusResponse],
        open_channel: OpenChannel,
    ) -> None:
        self._view = view
        self._own_status = own_status
        self._open_channel = open_channel
        self._answers: dict[ReplicaId, pb.StatusResponse] = {}
        self._asking: asyncio.Task[None] | None = None
        self.count = 0
        """The number of completed polls, whether or not all nodes responded."""

    def ask(self) -> bool:
        """Starts polling all nodes for their status. Returns False if a poll is still running."""
        if self._asking is not None and not self._asking.done():
            return False
        self._asking = asyncio.get_running_loop().create_task(self._ask_all())
        return True

    async def refresh(self) -> None:
        """Polls all nodes for their status, and waits for the responses. A poll that is already
        running does not count."""
        is_new = False
        while not is_new:
            is_new = self.ask()
            if self._asking is not None:
                await asyncio.shield(self._asking)

    async def _ask_all(self) -> None:
        cluster_map = self._view.host.meta.map
        if cluster_map is None:
            return
        others = [node for node in cluster_map.nodes if node.replica != self._view.me]
        addresses = [node.address for node in others]
        answers = await ask_nodes(self._open_channel, addresses, STATUS, pb.StatusRequest())
        self._answers = {
            ReplicaId(answer.replica_id): answer
            for answer in (self._own_status(), *answers)
            if answer is not None
        }
        self.count += 1

    def nodes(self) -> dict[ReplicaId, NodeReport]:
        """Returns, for each node, the time since its last message, and its free space, zone and
        weight as of the last poll."""
        cluster_map = self._view.host.meta.map
        return {
            node.replica: self._node(node.replica)
            for node in (() if cluster_map is None else cluster_map.nodes)
        }

    def _node(self, replica: ReplicaId) -> NodeReport:
        silent_s, answer = self.silent_s(replica), self._answers.get(replica)
        if answer is None:
            return NodeReport(silent_s)
        return NodeReport(
            silent_s,
            answer.free_bytes or None,
            answer.zone if answer.HasField("zone") else None,
            answer.weight if answer.HasField("weight") else None,
        )

    def silent_s(self, replica: ReplicaId) -> float:
        """Returns the seconds since the last message from the node with the id `replica`."""
        ticks = self._view.host.admission.silence_ticks(replica)
        return ticks * self._view.tick_ms / 1000

    def groups(self) -> dict[GroupId, GroupReport]:
        """Returns the leader, voters, up-to-date members and estimated size of each Raft group that
        had a leader at the last poll."""
        return {
            group: GroupReport(
                leader,
                frozenset(map(MemberId, status.voter_member_ids)),
                frozenset(map(MemberId, status.ready_member_ids)),
                self._partition_bytes(leader),
            )
            for group, (leader, status) in leaders_in(list(self._answers.values())).items()
        }

    def _partition_bytes(self, leader: ReplicaId) -> int:
        """Estimates the size of a partition as the average on node `leader`.

        Keys are hashed, so partitions have similar sizes.
        """
        answer = self._answers[leader]
        return answer.data_bytes // max(1, len(answer.replicas) - 1)

    async def close(self) -> None:
        """Cancels the running poll."""
        if self._asking is not None:
            self._asking.cancel()
            await asyncio.gather(self._asking, return_exceptions=True)
