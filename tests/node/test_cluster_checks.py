"""Startup checks against the cluster map: ignored settings, changed addresses and cloned data."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any, cast

import pytest

from kvstore.client.transport.channel import GET_MAP, Channel
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.node.joining import cluster_checks
from kvstore.node.joining.cluster_checks import (
    check_not_cloned,
    has_moved,
    ignored_settings_warnings,
)
from kvstore.node.settings.settings import NodeSettings
from kvstore.node.settings.settings_sources import load_settings
from tests.cluster.partition.maps import map_of

NODES = "n1=10.0.0.1:7400,n2=10.0.0.2:7400,n3=10.0.0.3:7400"
"""The nodes of the map that `map_of` returns."""
N2 = ReplicaId(2)


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster_checks, "_PAUSES_S", (0.0, 0.0))


def settings(**given: object) -> NodeSettings:
    own = {"node_id": "n2", "listen": "0.0.0.0:7400", "data_dir": "/data", "initial_nodes": NODES}
    return load_settings(own | given)


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({}, []),
        ({"partitions": 16, "replicas": 3}, []),
        ({"partitions": 32}, ["partitions is 32, and the cluster keeps its 16"]),
        ({"value_bytes_max": 5}, ["value-bytes-max is 5, and the cluster keeps its 1048576"]),
        ({"replicas": 1}, ["replicas is 1, and the cluster keeps its 3"]),
        ({"initial_nodes": f"{NODES},n4=10.0.0.4:7400"}, ["initial-nodes names n4, and the"]),
        ({"initial_nodes": NODES.rpartition(",")[0]}, ["initial-nodes leaves out n3, and the"]),
        (
            {"initial_nodes": NODES.replace("10.0.0.3", "c.example")},
            ["initial-nodes gives n3 the address c.example:7400, and the cluster still reaches"],
        ),
    ],
)
def test_settings_that_the_cluster_overrides_cause_warnings(
    given: dict[str, object], said: list[str]
) -> None:
    """Defaults cause no warning: a cluster of 32 partitions may be started without the flag."""
    sentences = list(ignored_settings_warnings(settings(**given), map_of(partitions=16)))
    assert len(sentences) == len(said)
    assert all(sentence.startswith(begin) for sentence, begin in zip(sentences, said, strict=True))


def test_more_replicas_than_nodes_cause_a_warning() -> None:
    (sentence,) = ignored_settings_warnings(settings(replicas=4), map_of(replication_factor=4))
    assert sentence == "replicas is 4, but a partition cannot have more replicas than nodes: 3"


class _FakeChannel:
    """A fake channel to whichever node is at an address."""

    def __init__(self, answer: Callable[[], pb.StatusResponse], level: int = 0) -> None:
        """`level` is the cluster's feature level in that node's map."""
        self._answer = answer
        self._level = level
        self.is_open = True

    async def call(self, method: Method[Any, Any], *_asked: Any) -> Any:
        if method is GET_MAP:
            known = map_pb2.ClusterMap(cluster_id=map_of().cluster_id, level=self._level)
            return pb.GetMapResponse(map=known)
        return self._answer()

    async def close(self) -> None:
        self.is_open = False


def answers(node: int, uptime_s: float = 1.0) -> Callable[[], pb.StatusResponse]:
    return lambda: pb.StatusResponse(
        node_id=f"n{node}", replica_id=node, uptime_s=uptime_s, cluster_id=map_of().cluster_id
    )


def silence() -> pb.StatusResponse:
    raise CallFailed(Code.UNAVAILABLE, "refused")


@dataclass
class Start:
    """A start of n2 with other settings than those by which its cluster knows it."""

    address: str = "10.0.0.9:7400"
    level: int = LEVEL
    map_level: int = 0
    others_level: int = 0
    nodes: int = 3
    probed: list[str] = field(default_factory=list)
    """The addresses at which the node looked for itself."""

    async def has_moved(self, at_the_old_one: Callable[[], pb.StatusResponse]) -> bool:
        channel = _FakeChannel(at_the_old_one, self.others_level)

        def open_channel(to: str) -> Channel:
            self.probed.append(to)
            return cast("Channel", channel)

        changed = settings(initial_nodes=NODES.replace("10.0.0.2:7400", self.address))
        cluster_map = replace(map_of(self.nodes, replication_factor=1), level=self.map_level)
        try:
            return await has_moved(
                changed, N2, cluster_map, self.level, "10.0.0.2:7400", lambda: 1.0, open_channel
            )
        finally:
            assert not (self.probed and channel.is_open)


@pytest.mark.parametrize(
    ("found", "is_alone"),
    [
        (answers(2), True),
        (silence, True),
        (answers(3, uptime_s=86_400.0), True),
        (answers(2, uptime_s=86_400.0), False),
    ],
)
async def test_a_node_probes_its_own_address_for_a_running_clone(
    found: Callable[[], pb.StatusResponse], is_alone: bool
) -> None:
    def open_channel(to: str) -> Channel:
        assert to == "10.0.0.2:7400"
        return cast("Channel", _FakeChannel(found))

    refused = pytest.raises(ConfigurationError, match="another process uses a copy of the data")
    with contextlib.nullcontext() if is_alone else refused:
        await check_not_cloned(settings(), N2, map_of(), lambda: 1.0, open_channel)


async def test_an_alias_of_the_nodes_address_is_not_a_move() -> None:
    start = Start("b.example:7400")
    assert not await start.has_moved(answers(2))
    assert start.probed == ["10.0.0.2:7400"]


async def test_a_node_may_move_although_a_full_disk_kept_it_from_recording_the_level() -> None:
    assert await Start(level=0, map_level=LEVEL).has_moved(silence)


async def test_a_node_retries_a_failed_probe_of_its_own_address() -> None:
    found = [answers(2), silence]

    def slow() -> pb.StatusResponse:
        return found.pop()()

    start = Start("b.example:7400")
    assert not await start.has_moved(slow)
    assert start.probed == ["10.0.0.2:7400"] * 2


@pytest.mark.parametrize("found", [silence, answers(3)])
async def test_a_node_that_is_not_at_its_recorded_address_has_moved(
    found: Callable[[], pb.StatusResponse],
) -> None:
    assert await Start().has_moved(found)


async def test_a_node_that_missed_the_end_of_an_upgrade_may_move() -> None:
    assert await Start(level=0, others_level=LEVEL).has_moved(silence)


async def test_a_clusters_only_node_may_move_without_a_probe() -> None:
    start = Start(nodes=1, level=0)
    assert await start.has_moved(silence)
    assert start.probed == []


@pytest.mark.parametrize("level", [0, LEVEL])
async def test_a_clone_of_a_running_node_is_refused(level: int) -> None:
    with pytest.raises(ConfigurationError, match="another process uses a copy of the data"):
        await Start(level=level).has_moved(answers(2, uptime_s=86_400.0))


@pytest.mark.parametrize(
    ("found", "there"), [(silence, "nobody answers"), (answers(3), "node n3 answers")]
)
async def test_addresses_cannot_change_while_nodes_run_an_older_release(
    found: Callable[[], pb.StatusResponse], there: str
) -> None:
    with pytest.raises(ConfigurationError) as refused:
        await Start(level=0).has_moved(found)
    assert str(refused.value) == (
        "initial-nodes gives this node the address 10.0.0.9:7400, and the cluster reaches it at"
        f" 10.0.0.2:7400, where {there}. Nodes can change their addresses once all run this"
        " release: until then let 10.0.0.2:7400 lead to this node, and name it in initial-nodes"
        " (--listen may differ)"
    )
