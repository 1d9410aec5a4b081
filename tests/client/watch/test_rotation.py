"""While nodes have very many watchers, a client polls one of them at a time for all partitions."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from kvstore.client import AsyncClient
from kvstore.client.watch import rotation
from kvstore.client.watch.pace import Pace
from kvstore.client.watch.rotation import Polls, Rotation
from kvstore.cluster.ids import ReplicaId
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from tests.client.fake_cluster import FakeCluster, FakeNode, cut_off, dispatcher_of, until
from tests.client.watch.test_feed import values
from tests.client.watch.test_pace import SUGGESTED_MS, crowded_events

N1, N2, N3 = map(ReplicaId, (1, 2, 3))
LEADERS: Polls = {N1: [0, 3], N2: [1], N3: [2]}
LATER_S = SUGGESTED_MS / 1000


class Client:
    """The rotation of a client that has received a suggestion."""

    def __init__(self, kv: AsyncClient) -> None:
        self.routing = dispatcher_of(kv).routing
        self.pace = Pace(Random(1))
        self.pace.note(SUGGESTED_MS)
        self.in_doubt: set[int] = set()
        self.rotation = Rotation(self.routing, self.pace, self.in_doubt.__contains__, Random(1))

    def after_response(self, now_s: float, polls: Polls = LEADERS) -> Polls:
        self.rotation.answered(now_s)
        return self.rotation.combined(polls, now_s)


@pytest.fixture
async def client(kv: AsyncClient) -> Client:
    await kv.get("key")
    return Client(kv)


async def test_every_leader_gets_its_turn(client: Client) -> None:
    turns = [client.after_response(number * LATER_S) for number in range(3)]
    assert sorted(node for polls in turns for node in polls) == [N1, N2, N3]
    assert all(sorted(some) == [0, 1, 2, 3] for polls in turns for some in polls.values())


async def test_a_turn_ends_neither_early_nor_without_a_response(client: Client) -> None:
    first = client.after_response(0.0)
    assert client.after_response(1.0) == first
    assert client.rotation.combined(LEADERS, 10 * LATER_S) == first


async def test_a_node_that_leads_nothing_is_left(client: Client) -> None:
    (node,) = client.after_response(0.0)
    one, other = sorted(LEADERS.keys() - {node})
    assert node not in client.after_response(1.0, {one: [0, 1], other: [2, 3]})


async def test_the_leaders_are_polled_again_without_a_suggestion(client: Client) -> None:
    client.after_response(0.0)
    client.pace.note(0)
    assert client.after_response(LATER_S) == LEADERS
    assert not client.rotation.may_combine


async def test_the_leaders_are_polled_after_a_failure(client: Client) -> None:
    client.in_doubt.add(2)
    assert client.after_response(0.0) == LEADERS


async def test_the_leaders_are_polled_if_one_lacks_a_partition(client: Client) -> None:
    client.routing.routes[2].replicas = (N2, N3)
    assert client.after_response(0.0) == LEADERS


async def test_a_watch_misses_nothing_from_turn_to_turn_and_when_a_node_dies(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rotation, "_TURN_SHARE", 0)
    monkeypatch.setattr("kvstore.client.watch.pace._PAUSE_SHARE", 0)
    nodes = cluster.nodes.values()
    for node in nodes:
        node.on_events = crowded_events
    async with kv.watch() as changes:
        while not all(any(len(each.partition_ids) == 4 for each in n.questions) for n in nodes):
            await kv.put("key", "v")
            assert await values(changes, 1) == [b"v"]
        await cut_off(kv, cluster.nodes[3])
        cluster.lead_all(1)
        await kv.put_many({cluster.keys_of(each, 1)[0]: "after" for each in range(4)})
        assert await values(changes, 4) == [b"after"] * 4


async def test_an_idle_watch_has_one_call_in_the_whole_cluster(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    waiting: list[int] = []

    async def counted(node: FakeNode, request: pb.EventsRequest, context: Any) -> pb.EventsResponse:
        partitions = len(request.partition_ids)
        waiting.append(partitions)
        try:
            return await crowded_events(node, request, context)
        finally:
            waiting.remove(partitions)

    for node in cluster.nodes.values():
        node.on_events = counted
    async with kv.watch(prefix="idle/"):
        await until(lambda: waiting == [4])
