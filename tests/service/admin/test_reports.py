"""Status reports for the rebalancer: all nodes are polled, and a silent one blocks no other."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

from kvstore.client.transport.channel import Channel
from kvstore.cluster.ids import GroupId, ReplicaId, member_of
from kvstore.cluster.partition.planner_state import GroupReport, NodeObservation
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.server.service.admin.reports import StatusReports
from kvstore.server.service.node_context import NodeContext
from tests.cluster.partition.maps import map_of

MOVED_MEMBER = member_of(ReplicaId(2), 7)


def status(replica: int, *, leads: int) -> pb.StatusResponse:
    """Returns the status of a node that leads one group and follows two."""
    led = pb.ReplicaStatus(
        group_id=leads,
        role="leader",
        term=3,
        voter_member_ids=[1, MOVED_MEMBER],
        ready_member_ids=[1],
    )
    followed = [pb.ReplicaStatus(group_id=9, role="follower") for _ in range(2)]
    return pb.StatusResponse(
        replica_id=replica, replicas=[led, *followed], free_bytes=1000 * replica, data_bytes=600
    )


class Cluster:
    """Three nodes: node 1 polls, node 2 responds, and node 3 does not."""

    def __init__(self) -> None:
        self.polled: list[str] = []
        cluster_map = map_of(3, 2)
        self.addresses = [node.address for node in cluster_map.nodes]
        host = SimpleNamespace(
            meta=SimpleNamespace(map=cluster_map),
            admission=SimpleNamespace(silence_ticks=lambda replica: 40 * (replica == 3)),
            contacts=SimpleNamespace(accepts_entries=lambda replica: replica != 2),
        )
        this_node = SimpleNamespace(host=host, me=ReplicaId(1), tick_ms=50)
        self.reports = StatusReports(
            cast("NodeContext", this_node),
            lambda: status(1, leads=1),
            lambda to: cast("Channel", FakeChannel(self, to)),
        )


class FakeChannel:
    def __init__(self, cluster: Cluster, address: str) -> None:
        self._cluster = cluster
        self._address = address

    async def call(self, *_asked: Any) -> pb.StatusResponse:
        self._cluster.polled.append(self._address)
        await asyncio.sleep(0)
        if self._address == self._cluster.addresses[2]:
            raise CallFailed(Code.UNAVAILABLE, "")
        return status(2, leads=2)

    async def close(self) -> None:
        pass


async def test_all_other_nodes_are_polled_with_one_poll_in_flight_at_a_time() -> None:
    cluster = Cluster()
    reports = cluster.reports
    assert [reports.start_poll(), reports.start_poll()] == [True, False]
    assert reports.count == 0
    await reports.refresh()
    assert reports.count == 2, "the poll in flight began too early for the refresh"
    assert cluster.polled == cluster.addresses[1:] * 2
    assert reports.nodes() == {
        1: NodeObservation(0, 1000),
        2: NodeObservation(0, 2000, accepts_entries=False),
        3: NodeObservation(2, None),
    }
    voters, ready = frozenset({1, MOVED_MEMBER}), frozenset({1})
    assert reports.groups() == {
        GroupId(1): GroupReport(ReplicaId(1), voters, ready, 300),
        GroupId(2): GroupReport(ReplicaId(2), voters, ready, 300),
    }
    reports.start_poll()
    await reports.close()
