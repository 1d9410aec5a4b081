"""A client that reaches nodes by the endpoints that it was given, and not by their own addresses.

The tests run in virtual time, on a fake network that maps each address to nodes.
"""

import asyncio
import re
from collections.abc import Coroutine, Sequence
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest

from kvstore import AsyncClient
from kvstore.client.dispatch.core import ENDPOINTS_DEFAULT
from kvstore.client.transport.channel import STATUS, Channel
from kvstore.client.transport.connection import HEAD_START_S, RETRY_DIRECT_S, ConnectionPool
from kvstore.client.transport.fallback import COMPOSE_ENDPOINTS
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.http2.error_statuses import NOT_READ_TRAILERS
from kvstore.net.methods import Method
from kvstore.net.status import NODE_KEY, OTHER_NODE, REASON_KEY, CallFailed, Code
from kvstore.net.wire.map import map_from_wire
from tests.client.fake_cluster import Context, FakeCluster, FakeNode
from tests.support import virtual_time

PUBLISHED = ["desk:7001", "desk:7002", "desk:7003"]


class Network:
    """Maps each address to nodes, which take turns. Packets to other addresses are dropped."""

    def __init__(self, cluster: FakeCluster) -> None:
        self.cluster = cluster
        self.nodes = list(cluster.nodes.values())
        self.behind: dict[str, list[FakeNode]] = {}
        self.refuses: set[str] = set()
        self.per_call: set[str] = set()
        """Addresses of gRPC proxies, which choose a node for each call."""
        self.down: set[FakeNode] = set()
        self.cuts = 0
        """How often all connections were cut so far."""
        self.dials: list[str] = []

    def publish(self, endpoints: Sequence[str] = PUBLISHED) -> None:
        self.behind |= {at: [node] for at, node in zip(endpoints, self.nodes, strict=True)}

    def drops(self, address: str) -> bool:
        return address not in self.behind and address not in self.refuses

    def next_node(self, address: str) -> FakeNode:
        """The next node behind `address` that is not down."""
        nodes = self.behind[address]
        while True:
            nodes.append(nodes.pop(0))
            if nodes[-1] not in self.down:
                return nodes[-1]

    def connect(self, address: str) -> FakeNode | None:
        self.dials.append(address)
        nodes = self.behind.get(address, [])
        if nodes:
            nodes.append(nodes.pop(0))
        return nodes[-1] if nodes and nodes[-1] not in self.down else None


class NetworkChannel:
    """A `Channel` over the fake network."""

    def __init__(self, network: Network, address: str) -> None:
        self._network = network
        self._address = address
        self._node: FakeNode | None = None
        self._cuts = 0

    def is_ready(self) -> bool:
        if self._node is not None and self._cuts == self._network.cuts:
            return self._address in self._network.per_call or self._node not in self._network.down
        self._node = self._network.connect(self._address)
        self._cuts = self._network.cuts
        return False

    def is_down(self) -> bool:
        return False

    async def connected(self, timeout_s: float) -> bool:
        if not self.is_ready():
            await asyncio.sleep(timeout_s if self._network.drops(self._address) else 0)
        return self._node is not None and self.is_ready()

    async def close(self) -> None:
        self._node = None

    async def _to(self, timeout_s: float) -> FakeNode:
        if not await self.connected(timeout_s) or self._node is None:
            raise CallFailed(Code.UNAVAILABLE, f"no connection to {self._address}")
        return self._node

    async def call(self, method: Method[Any, Any], request: Any, timeout_s: float) -> Any:
        node = await self._to(timeout_s)
        if self._address in self._network.per_call:
            await asyncio.sleep(0.001)
            node = self._network.next_node(self._address)
        if dict(method.headers).get(NODE_KEY, node.name) != node.name:
            raise CallFailed(
                Code.UNAVAILABLE, "another node", {**NOT_READ_TRAILERS, REASON_KEY: OTHER_NODE}
            )
        return await getattr(node, method.name)(request, cast("Context", None))


def in_memory_cluster() -> FakeCluster:
    """Returns a fake cluster that listens on no ports and is only called in memory."""
    cluster = FakeCluster(3)
    for node in cluster.nodes.values():
        node._port_reservation.close()
    return cluster


@pytest.fixture
def network() -> Network:
    return Network(in_memory_cluster())


@pytest.fixture
def other() -> FakeCluster:
    cluster = in_memory_cluster()
    cluster.cluster_id = "another"
    return cluster


def client(network: Network, endpoints: Sequence[str] = PUBLISHED, seed: int = 1) -> AsyncClient:
    return AsyncClient(
        endpoints,
        random=Random(seed),
        open_channel=lambda address: NetworkChannel(network, address),
    )


async def seconds(work: Coroutine[Any, Any, object]) -> float:
    loop = asyncio.get_running_loop()
    before_s = loop.time()
    await work
    return loop.time() - before_s


async def use_all(kv: AsyncClient, network: Network) -> None:
    """Writes and reads a key of each partition."""
    cluster = network.cluster
    for partition in range(len(cluster.partitions)):
        key = cluster.keys_of(partition, 1)[0]
        await kv.put(key, b"value")
        assert await kv.get(key) == b"value"


@pytest.mark.parametrize("seed", range(4))
def test_addresses_that_drop_packets_cost_one_head_start_in_total(
    network: Network, seed: int
) -> None:
    network.publish()

    async def main() -> None:
        async with client(network, seed=seed) as kv:
            assert await seconds(use_all(kv, network)) == pytest.approx(HEAD_START_S)
            assert await seconds(use_all(kv, network)) == 0

    virtual_time.run(main())


@pytest.mark.parametrize("endpoint", [ENDPOINTS_DEFAULT, "localhost:7001"])
def test_the_default_endpoint_reaches_all_nodes_that_the_compose_file_publishes(
    network: Network, endpoint: str
) -> None:
    network.publish((COMPOSE_ENDPOINTS[0], *COMPOSE_ENDPOINTS[-2:]))
    network.behind["localhost:7001"] = [network.nodes[0]]

    async def main() -> None:
        async with client(network, [endpoint]) as kv:
            await use_all(kv, network)

    virtual_time.run(main())


def test_the_compose_file_publishes_the_fallback_endpoints_of_the_client() -> None:
    compose = (Path(__file__).parents[3] / "docker-compose.yml").read_text()
    compose = re.sub(r"\$\{\w+:-(\d+)\}", r"\1", compose)  # variables have their defaults
    published = re.findall(r'ports: \["127\.0\.0\.1:(\d+)(?:-(\d+))?:7001"\]', compose)
    ranges = [range(int(first), int(last or first) + 1) for first, last in published]
    endpoints = [f"127.0.0.1:{port}" for ports in ranges for port in ports]
    assert endpoints == list(COMPOSE_ENDPOINTS)


def test_addresses_that_refuse_cost_no_time(network: Network) -> None:
    network.publish()
    network.refuses = {node.address for node in network.nodes}

    async def main() -> None:
        async with client(network) as kv:
            assert await seconds(use_all(kv, network)) == 0

    virtual_time.run(main())


def test_status_reaches_every_node_through_fallback_routes(network: Network) -> None:
    network.publish()

    async def main() -> None:
        async with client(network) as kv:
            assert all(node.is_reachable for node in (await kv.status()).nodes)

    virtual_time.run(main())


def test_endpoints_are_only_used_for_the_map_if_nodes_are_directly_reachable(
    network: Network,
) -> None:
    network.publish()
    network.publish([node.address for node in network.nodes])

    async def main() -> None:
        async with client(network) as kv:
            await use_all(kv, network)
            assert sum(address in PUBLISHED for address in network.dials) == 1

    virtual_time.run(main())


def test_every_node_behind_one_load_balancer_is_found(network: Network) -> None:
    network.behind["balancer:7001"] = network.nodes

    async def main() -> None:
        async with client(network, ["balancer:7001"]) as kv:
            await use_all(kv, network)
            assert all(node.is_reachable for node in (await kv.status()).nodes)

    virtual_time.run(main())


@pytest.mark.parametrize("seed", range(4))
def test_every_node_is_reached_through_a_proxy_that_balances_calls(
    network: Network, seed: int
) -> None:
    network.behind["proxy:1"] = list(network.nodes)
    network.per_call.add("proxy:1")

    async def main() -> None:
        async with client(network, ["proxy:1"], seed) as kv:
            await use_all(kv, network)
            for _ in range(20):  # three calls in step, which a round robin keeps in their order
                assert all(node.is_reachable for node in (await kv.status()).nodes)
            network.down.add(network.nodes[1])
            assert [node.is_reachable for node in (await kv.status()).nodes] == [True, False, True]

    virtual_time.run(main())


def test_a_node_that_a_balancer_seldom_chooses_is_found(network: Network) -> None:
    *others, seldom = network.nodes
    network.behind["proxy:1"] = [*others * 10, seldom]

    async def main() -> None:
        async with client(network, ["proxy:1"]) as kv:
            assert all(node.is_reachable for node in (await kv.status()).nodes)

    virtual_time.run(main())


def test_an_endpoint_that_leads_to_another_node_after_a_reconnect_is_rerouted(
    network: Network,
) -> None:
    network.publish()

    async def main() -> None:
        async with client(network) as kv:
            await use_all(kv, network)
            network.publish([PUBLISHED[1], PUBLISHED[2], PUBLISHED[0]])
            network.cuts += 1
            before = network.cluster.calls
            await use_all(kv, network)
            # No node received a section for a partition that another node leads.
            assert network.cluster.calls - before == 2 * len(network.cluster.partitions)

    virtual_time.run(main())


def test_leaders_move_away_from_a_killed_node_and_come_back(network: Network) -> None:
    network.publish()

    async def main() -> None:
        async with client(network) as kv:
            await use_all(kv, network)
            network.down = {network.nodes[1]}
            network.cluster.lead_all(3)
            assert await seconds(use_all(kv, network)) < 0.5
            nodes = (await kv.status()).nodes
            assert [node.is_reachable for node in nodes] == [True, False, True]
            network.down = set()
            network.cluster.lead_all(2)
            assert await seconds(use_all(kv, network)) < 0.5

    virtual_time.run(main())


def test_a_node_is_reached_directly_again_once_its_own_address_responds(
    network: Network,
) -> None:
    network.publish()

    async def main() -> None:
        async with client(network) as kv:
            await use_all(kv, network)
            network.publish([node.address for node in network.nodes])
            for _ in range(3):
                await asyncio.sleep(RETRY_DIRECT_S)
                await use_all(kv, network)
            for endpoint in PUBLISHED:
                del network.behind[endpoint]
            network.cuts += 1
            assert await seconds(use_all(kv, network)) == 0

    virtual_time.run(main())


def test_another_cluster_at_the_loopback_addresses_of_the_map_gets_no_calls(
    network: Network, other: FakeCluster
) -> None:
    """Like a tunnel to a machine with a local cluster, from a machine that has one too."""
    network.publish()
    for node, foreign_node in zip(network.nodes, other.nodes.values(), strict=True):
        network.behind[node.address] = [foreign_node]

    async def main() -> None:
        async with client(network) as kv:
            for _ in range(3):
                await use_all(kv, network)
                await asyncio.sleep(RETRY_DIRECT_S)
            network.cuts += 1
            await use_all(kv, network)
            assert not other.calls

    virtual_time.run(main())


def test_an_endpoint_that_now_leads_to_another_cluster_is_skipped(
    network: Network, other: FakeCluster
) -> None:
    network.publish()

    async def main() -> None:
        async with client(network) as kv:
            await use_all(kv, network)
            network.behind[PUBLISHED[0]] = [other.nodes[1]]
            network.cuts += 1
            network.cluster.lead_all(2)
            await use_all(kv, network)
            nodes = (await kv.status()).nodes
            assert [node.is_reachable for node in nodes] == [False, True, True]
            assert not other.calls

    virtual_time.run(main())


def test_a_fallback_route_ends_when_its_node_has_moved(network: Network) -> None:
    """The node's old address may now belong to another node, or be an endpoint itself."""
    network.publish()
    first, second, third = network.nodes
    cluster_map = map_from_wire(network.cluster.map_message())

    async def main() -> None:
        connections = ConnectionPool(
            open_channel=lambda at: cast("Channel", NetworkChannel(network, at))
        )
        connections.fallback_routes.update_map(PUBLISHED, cluster_map)
        connection = connections.to(first.address)
        assert await connection.connected(5)
        assert connection.is_ready()
        addresses = (second.address, first.address, third.address)
        nodes = tuple(
            replace(node, address=address)
            for node, address in zip(cluster_map.nodes, addresses, strict=True)
        )
        network.behind[first.address] = [second]
        connections.fallback_routes.update_map(addresses, replace(cluster_map, nodes=nodes))
        assert await connection.connected(5)
        assert connection.is_ready()
        answer = await connection.call(STATUS, admin_pb2.StatusRequest(), 5)
        assert answer.node_id == second.name
        await connections.close()

    virtual_time.run(main())
