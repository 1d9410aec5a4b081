"""The status tells a late node from a dead one, and names the links that degrade a cluster."""

import asyncio
import socket
from dataclasses import dataclass, field, replace
from math import inf
from typing import Any, cast

import pytest

from kvstore import AsyncClient, Unavailable
from kvstore.cli.admin.status_summary import health_state, problems
from kvstore.client.admin.health import Severity, summarize_health
from kvstore.client.admin.status import ClusterStatus
from kvstore.client.admin.status_fetch import fetch_status
from kvstore.cluster.ids import NodeId
from kvstore.cluster.links import LinkStatus
from kvstore.dashboard.event_log import EventLog
from kvstore.dashboard.observer import PollResult
from kvstore.dashboard.page_state import page_state
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from tests.cluster.partition.maps import map_of
from tests.dashboard.clusters import cluster_of
from tests.support.virtual_time import run

MAP = map_of(3, 1)
N1, N2, N3 = (node.node_id for node in MAP.nodes)


@dataclass
class Nodes:
    """Three nodes, of which the first leads every group, as a pool of connections."""

    delays_s: dict[int, float] = field(default_factory=dict)
    first_is_paused: bool = False
    """Whether the others have heard nothing from the first node since the time 0."""
    cut_from: dict[str, float] = field(default_factory=dict)
    """The senders whose links the third node reports as cut, each with its uptime."""
    first_says: str = ""
    """Why the first node should not lead, as it has told the others."""

    def to(self, address: str) -> Connection:
        return Connection(self, [node.address for node in MAP.nodes].index(address) + 1)

    def status(self) -> tuple[ClusterStatus, float]:
        """Returns the status, and the virtual time that it took."""

        async def fetch() -> tuple[ClusterStatus, float]:
            self.began_s = asyncio.get_running_loop().time()
            status = await fetch_status(cast("Any", self), MAP, 10.0)
            return status, asyncio.get_running_loop().time() - self.began_s

        return run(fetch())


@dataclass
class Connection:
    nodes: Nodes
    me: int

    async def call(self, _method: object, _request: object, timeout_s: float) -> pb.StatusResponse:
        nodes, name = self.nodes, MAP.nodes[self.me - 1].node_id
        delay_s = nodes.delays_s.get(self.me, 0.0)
        await asyncio.sleep(min(delay_s, timeout_s))
        if delay_s > timeout_s:
            raise CallFailed(Code.DEADLINE_EXCEEDED, "no answer")
        silent_s = asyncio.get_running_loop().time() - nodes.began_s
        links = [
            pb.LinkStatus(sender=N1, receiver=name, silent_s=silent_s * nodes.first_is_paused)
        ] * (name != N1)
        if name == N3:
            links += [
                pb.LinkStatus(sender=each, receiver=N3, silent_s=9, fault="cut")
                for each in nodes.cut_from
            ]
        role = "leader" if name == N1 else "follower"
        replicas = [
            pb.ReplicaStatus(group_id=group, role=role, leader_replica_id=1, voter_ids=[1, 2, 3])
            for group in (0, 1)
        ]
        return pb.StatusResponse(
            node_id=name,
            replica_id=self.me,
            uptime_s=nodes.cut_from.get(name, 60),
            replicas=replicas,
            links=links,
            unfit_peers={1: nodes.first_says} if nodes.first_says and name != N1 else {},
        )


def test_a_node_that_others_hear_from_gets_more_time() -> None:
    status, _ = Nodes({1: 2.0}).status()
    assert (status.is_healthy, status.is_degraded) == (True, False)


def test_a_distant_client_gets_more_time() -> None:
    assert Nodes({1: 1.5, 2: 1.5, 3: 1.5}).status()[0].is_healthy


def test_a_leader_that_only_the_client_cannot_reach_is_neither_down_nor_missing() -> None:
    status, _ = Nodes({1: inf}).status()
    assert health_state(status.nodes[0]) == "late"
    assert (status.meta.leader, status.partitions[0].leader) == (N1, N1)
    assert (status.is_healthy, status.is_degraded) == (False, True)
    assert summarize_health(status).sentence == f"{N1} did not respond in time"


@pytest.mark.parametrize("is_paused", [False, True])
def test_peers_say_why_a_late_node_should_not_lead_while_they_hear_it(is_paused: bool) -> None:
    status, _ = Nodes({1: inf}, is_paused, first_says="it is short of CPU").status()
    assert status.nodes[0].unfit_reason == (None if is_paused else "it is short of CPU")


def test_a_node_that_has_just_been_paused_is_down_after_a_second() -> None:
    status, took_s = Nodes({1: inf}, first_is_paused=True).status()
    assert health_state(status.nodes[0]) == "down"
    assert status.partitions[0].leader is None
    assert took_s == pytest.approx(1, abs=0.1)


@pytest.mark.parametrize(
    ("nodes", "blamed"),
    [
        (Nodes(cut_from={N2: 60}), (N2, N3)),
        (Nodes(cut_from={N1: 60, N2: 60}), (N3,)),
        (Nodes(cut_from={N2: 1}), ()),
        (Nodes({2: inf}, cut_from={N2: 60}), ()),
    ],
    ids=["one link", "all links of a node", "from a node that starts", "from a node that is down"],
)
def test_a_cut_link_counts_only_between_running_nodes(nodes: Nodes, blamed: tuple[str]) -> None:
    assert nodes.status()[0].badly_linked_nodes == blamed


def test_of_the_two_ends_of_a_faulty_link_the_one_that_does_not_respond_is_blamed() -> None:
    status, _ = Nodes({1: inf}).status()
    assert replace(status, links=(LinkStatus(N2, N1, fault="stuck"),)).badly_linked_nodes == (N1,)


PROBLEMS = "n2 -> n1 stalls 40% of the time; n3 -> n1 stalls 40% of the time"
LOSSY = replace(
    cluster_of(),
    links=tuple(
        LinkStatus(NodeId(each[:2]), NodeId("n1"), 0.2, 0.4, 0.0, "lossy", each)
        for each in PROBLEMS.split("; ")
    ),
)


def test_a_degraded_cluster_is_still_healthy_but_fails_the_check() -> None:
    verdict = summarize_health(LOSSY)
    assert (LOSSY.is_healthy, LOSSY.is_degraded, verdict.mood) == (True, True, Severity.WARNING)
    assert [*problems(LOSSY)] == ["Degraded: the network of n1 is faulty", PROBLEMS]


def test_the_dashboard_names_the_node_and_its_links_and_logs_the_change() -> None:
    log = EventLog()
    polls = [PollResult(0.0, each, None, (), None) for each in (cluster_of(), LOSSY, cluster_of())]
    for poll in polls:
        log.record_poll(poll)
    texts = [event.text for event in log.events]
    assert texts == ["Degraded: the network of n1 is faulty", "All links work again"]
    nodes = page_state(polls[1], (), ())["nodes"]
    assert [(node["state"], node["notes"]) for node in nodes] == [
        ("degraded", [PROBLEMS]),
        ("up", []),
        ("up", []),
    ]


async def test_a_port_that_accepts_connections_is_not_called_unreachable() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        async with AsyncClient(address) as kv:
            with pytest.raises(Unavailable, match=f"connected to {address}, but no node responded"):
                await kv.status(timeout_s=2.5)
