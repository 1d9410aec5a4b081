"""A node without data founds a cluster only if it is certain that none exists."""

import asyncio
from collections.abc import Mapping, Sequence
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvstore.client.transport.channel import STATUS
from kvstore.errors import ConfigurationError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.joining import discovery
from kvstore.server.node.joining.discovery import READY_TO_FOUND, SEARCHING, discover
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_sources import load_settings
from tests.support import virtual_time

FOUNDERS = "n1=a:1,n2=b:1,n3=c:1"
MAP = map_pb2.ClusterMap(cluster_id="old", epoch=7)
MEMBER = pb.StatusResponse(cluster_id="old", replica_id=2)
NEW_FOUNDER = pb.StatusResponse(replica_id=2, replicas=[pb.ReplicaStatus()])
WAITS, FOUNDS = "waits", "founds"

Response = pb.StatusResponse | str
"""A running node's status, or the message with which a node refuses calls."""


def settings_of(node: str, **more: str) -> NodeSettings:
    given = {"node_id": node, "listen": "0.0.0.0:1", "data_dir": "/data", "auto_join": "true"}
    return load_settings({**given, "initial_nodes": FOUNDERS, **more})


class Network:
    """Hosts that respond as `hosts` says, or that run `discover` themselves."""

    def __init__(self, hosts: Mapping[str, Response]) -> None:
        self.hosts = dict(hosts)
        self.handlers: dict[str, dict[str, Any]] = {}

    def dependencies(self, host: str) -> NodeDependencies:
        async def start(services: Sequence[Mapping[str, Any]]) -> None:
            self.handlers[host] = {path: each[path] for each in services for path in each}

        async def stop(_grace_s: None) -> None:
            del self.handlers[host]

        server = SimpleNamespace(start=start, stop=stop)
        return cast(
            "NodeDependencies", SimpleNamespace(bind=lambda _: server, open_channel=self._channel)
        )

    def _channel(self, address: str) -> Any:
        host = address.removesuffix(":1")

        async def call(method: Any, request: Any, _timeout_s: float) -> Any:
            if host in self.handlers:
                return await self.handlers[host][method.path].serve(request, None)
            response = self.hosts.get(host, "connection refused")
            if isinstance(response, str):
                raise CallFailed(Code.UNAVAILABLE, response)
            if method is STATUS:
                return response
            if not response.cluster_id:
                raise CallFailed(Code.UNAVAILABLE, "the cluster is still starting")
            return pb.GetMapResponse(map=MAP)

        return SimpleNamespace(call=call, close=lambda: asyncio.sleep(0))


def outcome(settings: NodeSettings, hosts: Mapping[str, Response]) -> object:
    async def start() -> object:
        try:
            found = await asyncio.wait_for(
                discover(settings, Network(hosts).dependencies("me")), 60
            )
        except TimeoutError:
            return WAITS
        return FOUNDS if found is None else found

    return virtual_time.run(start())


@pytest.mark.parametrize(
    ("hosts", "expected"),
    [
        ({"b": READY_TO_FOUND, "c": READY_TO_FOUND}, FOUNDS),
        ({"b": READY_TO_FOUND, "c": NEW_FOUNDER}, FOUNDS),
        ({}, WAITS),
        ({"b": READY_TO_FOUND}, WAITS),
        ({"b": READY_TO_FOUND, "c": SEARCHING}, WAITS),
        ({"b": READY_TO_FOUND, "c": pb.StatusResponse(replica_id=4)}, WAITS),
        (
            {"b": READY_TO_FOUND, "c": pb.StatusResponse(replicas=[{"last_index": 1}])},
            WAITS,
        ),
        ({"b": SEARCHING, "c": MEMBER}, MAP),
        ({"c": MEMBER}, MAP),
    ],
    ids=[
        "all are empty",
        "one has started already",
        "all are down",
        "a majority is empty",
        "one is not certain yet",
        "one has rejoined, and has no map yet",
        "one has a log, and no map yet",
        "a majority lost its data",
        "one is down",
    ],
)
def test_an_initial_node_founds_joins_or_waits_depending_on_its_peers(
    hosts: dict[str, Response], expected: object
) -> None:
    assert outcome(settings_of("n1"), hosts) == expected


def test_a_later_node_never_founds_a_cluster() -> None:
    assert outcome(settings_of("n4"), dict.fromkeys("abc", READY_TO_FOUND)) == WAITS
    assert outcome(settings_of("n4"), {"b": MEMBER}) == MAP


@pytest.mark.parametrize(
    ("later_nodes", "expected"),
    [
        ({"d": SEARCHING, "e": SEARCHING}, FOUNDS),
        ({"d": SEARCHING, "e": MEMBER}, MAP),
        ({"d": SEARCHING}, WAITS),
    ],
)
def test_every_address_of_a_name_in_join_must_be_empty_too(
    later_nodes: dict[str, Response], expected: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def addresses_of(_name: str) -> tuple[str, ...]:
        return ("d", "e")

    monkeypatch.setattr(discovery, "resolve_host", addresses_of)
    founders = {"b": READY_TO_FOUND, "c": READY_TO_FOUND}
    assert outcome(settings_of("n1", join="all:1"), {**founders, **later_nodes}) == expected


@pytest.mark.parametrize("delays_s", [(0, 0, 0), (0, 0.1, 0.2), (0, 0.3, 40), (9, 0.26, 0)])
def test_initial_nodes_that_start_at_any_time_all_found_the_cluster(
    delays_s: tuple[float, ...],
) -> None:
    network = Network({})

    async def start(node: str, host: str, delay_s: float) -> object:
        await asyncio.sleep(delay_s)
        found = await discover(settings_of(node), network.dependencies(host))
        network.hosts[host] = NEW_FOUNDER
        if len(network.hosts) >= 2:  # a majority founds the cluster at once
            network.hosts = dict.fromkeys(network.hosts, MEMBER)
        return found

    async def start_all() -> list[object]:
        starts = map(start, ("n1", "n2", "n3"), "abc", delays_s)
        return await asyncio.wait_for(asyncio.gather(*starts), 60)

    assert virtual_time.run(start_all()) == [None] * 3


def test_settings_that_contradict_auto_join_are_refused() -> None:
    with pytest.raises(ConfigurationError, match="auto-join needs initial-nodes"):
        settings_of("n4", initial_nodes="", join="a:1")
    with pytest.raises(ConfigurationError, match="gives this node the address a:1"):
        settings_of("n1", advertise="x:1")
    assert settings_of("n1", advertise="a:1").advertised_address == "a:1"
    assert settings_of("n4", advertise="d:1").advertised_address == "d:1"
