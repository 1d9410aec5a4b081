"""A rejoining node retries its request for a new replica id until it is granted or refused."""

from collections.abc import Callable
from random import Random
from typing import Any, cast

import pytest

from kvstore.client.transport.channel import Channel
from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.lineage import RecoveryRecord
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.server.service.admin import join_client as places
from kvstore.server.service.admin.join_client import AssignedIdentity, Origin
from kvstore.server.service.admin.rejoin import RejoinQuery, rejoin_requester

QUERY = RejoinQuery(NodeId("n2"), ReplicaId(2), incarnation=22, new_incarnation=44, level=LEVEL)
GRANTED = pb.RejoinResponse(
    replica_id=4,
    map=map_pb2.ClusterMap(
        cluster_id="the cluster",
        epoch=3,
        nodes=[
            map_pb2.Node(replica_id=1, node_id="n1", address="a:1"),
            map_pb2.Node(replica_id=4, node_id="n2", address="b:1"),
        ],
        partitions=[map_pb2.Partition(partition_id=0, replica_ids=[1, 4])],
        key_bytes_max=4096,
        value_bytes_max=1 << 20,
    ),
)

Responder = Callable[[pb.RejoinRequest], pb.RejoinResponse]


def fails(code: Code, details: str) -> Responder:
    def answer(_request: pb.RejoinRequest) -> pb.RejoinResponse:
        raise CallFailed(code, details)

    return answer


class Nodes:
    """The reachable nodes. Each returns its responses in order, and repeats the last forever."""

    def __init__(self, **answers: list[Responder]) -> None:
        self.responders = answers
        self.requests: list[tuple[str, pb.RejoinRequest]] = []
        self.is_open = 0

    def open(self, address: str) -> Channel:
        self.is_open += 1
        return cast("Channel", _FakeChannel(self, address))


class _FakeChannel:
    def __init__(self, nodes: Nodes, address: str) -> None:
        self._nodes = nodes
        self._address = address

    async def connected(self, timeout_s: float) -> bool:
        assert timeout_s > 0
        return self._address in self._nodes.responders

    async def call(
        self, _method: Any, request: pb.RejoinRequest, _timeout_s: float
    ) -> pb.RejoinResponse:
        self._nodes.requests.append((self._address, request))
        answers = self._nodes.responders[self._address]
        return (answers.pop(0) if len(answers) > 1 else answers[0])(request)

    async def close(self) -> None:
        self._nodes.is_open -= 1


@pytest.fixture(autouse=True)
def no_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(places, "_RETRY_INTERVAL_S", 0.0)


async def rejoin(nodes: Nodes, *endpoints: str) -> AssignedIdentity:
    return await rejoin_requester(QUERY, nodes.open, Origin()).request_until_decided(
        endpoints, Random(1)
    )


async def test_a_rejoin_returns_the_new_replica_id_and_the_addresses_of_all_nodes() -> None:
    nodes = Nodes(a=[lambda _request: GRANTED])
    assigned = await rejoin(nodes, "a", "nobody")
    assert assigned == AssignedIdentity(
        "the cluster", ReplicaId(4), {ReplicaId(1): "a:1", ReplicaId(4): "b:1"}
    )
    assert nodes.requests[-1][1] == pb.RejoinRequest(
        node_id="n2", replica_id=2, life=22, new_life=44, level=LEVEL
    )
    assert nodes.is_open == 0


async def test_a_rejoin_is_retried_until_a_node_grants_it() -> None:
    unavailable = fails(Code.UNAVAILABLE, "no leader")
    silent = fails(Code.DEADLINE_EXCEEDED, "")
    other = fails(Code.UNIMPLEMENTED, "not a node")
    nodes = Nodes(a=[unavailable, silent, unavailable, lambda _request: GRANTED], b=[other])
    assert (await rejoin(nodes, "a", "b", "nobody")).replica == 4
    assert len({request.new_life for _, request in nodes.requests}) == 1, (
        "every retry names the same incarnation"
    )
    assert nodes.is_open == 0


async def test_a_refused_rejoin_is_not_retried() -> None:
    refusal = fails(Code.FAILED_PRECONDITION, "it may be the last copy")
    nodes = Nodes(a=[refusal])
    with pytest.raises(
        ConfigurationError, match="assigns this node no new replica id: it may be the last"
    ):
        await rejoin(nodes, "a")
    assert nodes.is_open == 0


@pytest.mark.parametrize(
    "origin", [Origin("another cluster"), Origin("the cluster", (RecoveryRecord(10, 1),))]
)
async def test_a_cluster_that_does_not_continue_the_damaged_data_cannot_replace_them(
    origin: Origin,
) -> None:
    nodes = Nodes(a=[lambda _request: GRANTED, fails(Code.FAILED_PRECONDITION, "asked again")])
    with pytest.raises(ConfigurationError, match="asked again"):
        await rejoin_requester(QUERY, nodes.open, origin).request_until_decided(["a"], Random(1))
