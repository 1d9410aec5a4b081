"""A node without data does not found a second cluster if its peers founded one without it."""

from contextlib import nullcontext
from functools import partial
from random import Random
from typing import Any, cast

import pytest

from kvstore.client.transport.channel import Channel
from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.joining.cluster_checks import check_listed_cluster, check_no_other_cluster
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_sources import load_settings

N2 = NodeId("n2")


def settings() -> NodeSettings:
    nodes = "n1=a:1,n2=b:1,n3=c:1"
    return load_settings(
        {"node_id": N2, "listen": "b:1", "data_dir": "/data", "initial_nodes": nodes}
    )


class _FakeChannel:
    """A fake channel to a node whose cluster has the nodes `known`. With None, calls fail."""

    def __init__(self, known: list[str] | None) -> None:
        self._known = known

    async def call(self, *_asked: Any) -> pb.GetMapResponse:
        if self._known is None:
            raise CallFailed(Code.UNAVAILABLE, "")
        nodes = [map_pb2.Node(node_id=name) for name in self._known]
        return pb.GetMapResponse(map=map_pb2.ClusterMap(nodes=nodes))

    async def close(self) -> None:
        """Nothing to close."""


async def check(**known: list[str] | None) -> None:
    """Runs the check. `known` gives the nodes in the maps of the hosts a, b and c."""

    def open_channel(address: str) -> Channel:
        return cast("Channel", _FakeChannel(known.get(address.removesuffix(":1"))))

    await check_no_other_cluster(settings(), open_channel)


async def test_a_first_start_does_not_wait_for_unreachable_peers() -> None:
    await check()


async def test_a_node_may_start_if_the_cluster_lists_it() -> None:
    await check(a=["n1", "n2", "n3"])


async def test_a_node_may_not_start_if_the_cluster_was_founded_without_it() -> None:
    with pytest.raises(
        ConfigurationError, match=r"n1, whose cluster was founded without n2 \(it has n1"
    ):
        await check(a=["n1"])


async def test_a_node_counts_as_new_until_its_identity_is_recorded() -> None:
    files = MemoryFileSystem()
    start = partial(check_listed_cluster, settings(), files, lambda _: _FakeChannel(["n1"]))
    directory = DataDirectory.open("/data", N2, files, 1, Random(1))
    with pytest.raises(ConfigurationError, match="founded without n2"):
        await start()
    directory.record_identity("the cluster", ReplicaId(2))
    await start()


@pytest.mark.parametrize(("address", "is_refused"), [("b:1", True), ("elsewhere:1", False)])
async def test_another_cluster_keeps_a_node_from_starting_only_if_it_expects_it_at_this_address(
    address: str, is_refused: bool
) -> None:
    class Other(_FakeChannel):
        async def call(self, *_asked: Any) -> pb.GetMapResponse:
            nodes = [map_pb2.Node(node_id=N2, address=address)]
            return pb.GetMapResponse(
                map=map_pb2.ClusterMap(cluster_id="other", level=1, nodes=nodes)
            )

    files = MemoryFileSystem()
    DataDirectory.open("/data", N2, files, 1, Random(1)).record_identity("own", ReplicaId(2))
    with pytest.raises(ConfigurationError, match="back up") if is_refused else nullcontext():
        await check_listed_cluster(settings(), files, lambda _: Other(None))
