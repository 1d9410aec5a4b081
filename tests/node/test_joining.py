"""A node that joins a running cluster: its settings, its replica id, and its restart."""

import socket
from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from kvstore.client.transport.channel import GET_MAP, Channel
from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.node import own_address
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.joining.admission import first_step, join_if_needed
from kvstore.server.node.local_member import LocalMember, find_local_member
from kvstore.server.node.own_address import local_address, with_advertised_address
from kvstore.server.node.settings.settings_sources import load_settings

OWN = {"node_id": "n4", "listen": "d:1", "data_dir": "/data", "join": "a:1, b:1"}
MEMBERS = {ReplicaId(1): "a:1", ReplicaId(4): "d:1"}
MAP = map_pb2.ClusterMap(
    cluster_id="the cluster",
    epoch=3,
    nodes=[
        map_pb2.Node(replica_id=1, node_id="n1", address="a:1"),
        map_pb2.Node(replica_id=4, node_id="n4", address="d:1"),
    ],
    partitions=[map_pb2.Partition(partition_id=0, replica_ids=[1])],
    key_bytes_max=4096,
    value_bytes_max=1 << 20,
)


class JoinScenario:
    """A node that is started with --join, and the cluster that it asks."""

    def __init__(self, **other: Any) -> None:
        self.settings = load_settings(OWN | other)
        self.files = MemoryFileSystem()
        self.requests: list[Any] = []
        self.refusal = ""
        self.cluster_id = "the cluster"

    async def start(self, prepare: Callable[[DataDirectory], None] = lambda _: None) -> LocalMember:
        """Starts the node, and returns the membership that it finds."""
        directory = DataDirectory.open("/data", NodeId("n4"), self.files, 1, Random(1))
        prepare(directory)
        dependencies = SimpleNamespace(
            level=LEVEL, open_channel=lambda _address: cast("Channel", self), random=Random(1)
        )
        try:
            step = first_step(self.settings, directory)
            await join_if_needed(
                step, self.settings, directory, cast("NodeDependencies", dependencies)
            )
            return find_local_member(self.settings, directory, None)
        finally:
            directory.close()

    async def connected(self, _timeout_s: float) -> bool:
        return True

    async def call(self, method: Any, request: Any, _timeout_s: float) -> Any:
        if method is GET_MAP:
            return pb.GetMapResponse(map=map_pb2.ClusterMap(cluster_id=self.cluster_id))
        self.requests.append(request)
        if self.refusal:
            raise CallFailed(Code.FAILED_PRECONDITION, self.refusal)
        return pb.JoinResponse(replica_id=4, map=MAP)

    async def close(self) -> None:
        pass


async def test_a_joining_node_keeps_its_assigned_replica_id_after_a_restart() -> None:
    node = JoinScenario(zone="cellar", weight=2)
    assert await node.start() == LocalMember(ReplicaId(4), frozenset(), MEMBERS)
    (request,) = node.requests
    assert request.life
    assert (request.node_id, request.address, request.zone, request.weight, request.level) == (
        ("n4", "d:1", "cellar", 2, LEVEL)
    )
    assert await node.start() == LocalMember(ReplicaId(4), frozenset(), MEMBERS)
    assert len(node.requests) == 1


async def test_a_refused_join_is_a_configuration_error() -> None:
    node = JoinScenario()
    node.refusal = "another node is called n4"
    with pytest.raises(
        ConfigurationError,
        match=r"^the cluster refuses to add node n4: another node is called n4$",
    ):
        await node.start()


async def test_a_data_directory_of_another_cluster_is_refused() -> None:
    node = JoinScenario()
    await node.start()
    node.cluster_id = "another"
    with pytest.raises(
        ConfigurationError, match="belongs to cluster the cluster, and b:1 to cluster another"
    ):
        await node.start()


async def test_a_member_on_other_data_does_not_keep_a_joined_node_from_starting() -> None:
    node = JoinScenario(join="a:1")
    await node.start()
    node.cluster_id = "another"
    assert (await node.start()).me == 4


async def test_a_founder_that_starts_with_join_keeps_its_replica_id() -> None:
    node = JoinScenario()
    member = await node.start(lambda data: data.record_identity("the cluster", ReplicaId(1)))
    assert (member.me, node.requests) == (1, [])


async def test_a_node_cannot_join_through_its_own_address() -> None:
    with pytest.raises(ConfigurationError, match="join names only d:1, this node's own address"):
        await JoinScenario(join="d:1").start()


@pytest.mark.parametrize(
    ("other", "said"),
    [
        ({"initial_nodes": "n4=d:1"}, "give one of the two"),
        (
            {"advertise": "0.0.0.0:1"},
            "advertise is 0.0.0.0:1, which is not an address to connect to",
        ),
        ({"join": "a"}, "join 'a' is not host:port; write a:7001"),
        ({"weight": 0}, "weight is 0; it must be at least 1"),
    ],
)
def test_invalid_or_conflicting_join_settings_are_refused(other: dict[str, Any], said: str) -> None:
    with pytest.raises(ConfigurationError, match=said):
        load_settings(OWN | other)


def test_either_initial_nodes_or_join_is_required() -> None:
    given = {name: value for name, value in OWN.items() if name != "join"}
    with pytest.raises(ConfigurationError, match=r"initial-nodes is missing: .* or give --join"):
        load_settings(given)


@pytest.mark.parametrize(
    ("given", "reached_at"),
    [
        ({}, "d:1"),
        ({"listen": "0.0.0.0:9"}, "127.0.0.1:9"),
        ({"listen": "[::]:9"}, "127.0.0.1:9"),
        ({"listen": "0.0.0.0:9", "advertise": "elsewhere:7"}, "elsewhere:7"),
    ],
)
async def test_the_advertised_address_defaults_to_the_listen_or_outgoing_address(
    given: dict[str, Any], reached_at: str
) -> None:
    """In a container, a node listens on all interfaces, and its address is not known in advance."""
    settings = load_settings(OWN | {"join": "127.0.0.1:9"} | given)
    assert (await with_advertised_address(settings)).advertised_address == reached_at


async def test_a_joining_node_waits_for_a_host_name_that_resolves_late(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    look_up, asked = socket.getaddrinfo, []

    def late(host: str, *rest: Any, **more: Any) -> Any:
        asked.append(host)
        if len(asked) < 6:
            raise socket.gaierror(socket.EAI_NONAME, "no such host")
        return look_up("127.0.0.1", *rest, **more)

    monkeypatch.setattr(socket, "getaddrinfo", late)
    monkeypatch.setattr(own_address, "RETRY_S", 0)
    with capture_logs() as logs:
        settings = await with_advertised_address(load_settings(OWN | {"listen": "0.0.0.0:9"}))
    assert settings.advertised_address == "127.0.0.1:9"
    assert [each["join"] for each in logs] == ["a:1,b:1"]


@pytest.mark.parametrize(
    ("listen", "local"),
    [("0.0.0.0:9", "127.0.0.1:9"), ("[::]:9", "127.0.0.1:9"), ("10.0.0.5:9", "10.0.0.5:9")],
)
def test_a_node_reaches_itself_at_its_listen_address(listen: str, local: str) -> None:
    settings = load_settings(OWN | {"listen": listen, "advertise": "elsewhere:7"})
    assert local_address(settings) == local
