"""Partitions move between real nodes, with real disks and sockets, while clients write and read."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient
from kvstore.cluster.ids import META_GROUP, MemberId, NodeId, ReplicaId, group_of, replica_of
from kvstore.cluster.partition.map import ClusterMap, PartitionInfo
from kvstore.cluster.partition.meta import MetaCommand, Move, PauseBalance
from kvstore.local.ports import free_ports
from kvstore.server.control.replica_gc import has_state
from kvstore.server.node.node import Node
from kvstore.server.node.process import real_dependencies
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.system.real import SystemClock
from tests.support.turns import settled
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

HOST = "127.0.0.1"
NAMES = ("n1", "n2", "n3", "n4")
PARTITIONS = 4
TIMEOUT_S = 60.0
WRITERS = 8


class Cluster:
    """Four nodes on the test's event loop, so that the test can inspect them."""

    def __init__(self, folder: Path) -> None:
        ports = free_ports(HOST, len(NAMES))
        addresses = {name: f"{HOST}:{port}" for name, port in zip(NAMES, ports, strict=True)}
        self.endpoints = list(addresses.values())
        self._settings = {
            name: NodeSettings(
                node_id=name,
                listen=address,
                data_dir=folder / name,
                initial_nodes=addresses,
                partitions=PARTITIONS,
                replicas=3,
                commit_log_segment_bytes=8 << 20,
                disk_reserve_bytes=0,
            )
            for name, address in addresses.items()
        }
        self.nodes: dict[str, Node] = {}

    async def start(self, name: str) -> None:
        dependencies = real_dependencies(asyncio.get_running_loop(), SystemClock(), {})
        self.nodes[name] = await Node.start(self._settings[name], dependencies)

    async def until(self, condition: Callable[[], object]) -> None:
        await until(condition, within_s=TIMEOUT_S, every_s=0.02)

    @property
    def map(self) -> ClusterMap | None:
        maps = [node.host.meta.map for node in self.nodes.values()]
        known = [each for each in maps if each is not None]
        return max(known, key=lambda each: each.epoch, default=None)

    def info(self, partition: int) -> PartitionInfo:
        assert self.map is not None
        return self.map.partitions[partition]

    def propose(self, command: MetaCommand) -> None:
        leader = next(n for n in self.nodes.values() if n.host.replicas[META_GROUP].is_leader)
        leader.host.propose_meta(command)

    async def move(self, partition: int, old: MemberId, new: ReplicaId) -> None:
        """Moves a replica, and waits until the old node has deleted its copy."""
        self.propose(Move(self.info(partition).partition, old, new))
        await self.until(lambda: self.info(partition).is_moving)
        await self.until(lambda: not self.info(partition).is_moving)
        await self.until(lambda: self.is_gone(partition, replica_of(old)))

    def is_gone(self, partition: int, replica: ReplicaId) -> bool:
        (node,) = (each for each in self.nodes.values() if each.me == replica)
        group = group_of(self.info(partition).partition)
        return group not in node.host.replicas and not has_state(node._storage.engine, group)


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path)
    await asyncio.gather(*map(cluster.start, NAMES))
    await cluster.until(lambda: cluster.map is not None and not cluster.map.unstarted_nodes)
    # Otherwise the planner would undo the moves of these tests.
    cluster.propose(PauseBalance(True))
    await cluster.until(lambda: cluster.map is not None and cluster.map.is_paused)
    yield cluster
    await asyncio.gather(*(node.stop() for node in cluster.nodes.values()))
    await settled()  # closed transports release their sockets some turns later


class Load:
    """Writers that increment a shared counter, and put and read back keys of their own."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self.counted = 0
        self.put: dict[str, str] = {}
        self._is_over = False
        self._tasks = [asyncio.ensure_future(self._write(each)) for each in range(WRITERS)]

    async def _write(self, writer: int) -> None:
        number = 0
        while not self._is_over:
            number += 1
            key = f"key/{writer}/{number % 50}"
            await self._client.put(key, f"{number}")
            self.put[key] = f"{number}"
            await self._client.increment("counter")
            self.counted += 1
            assert await self._client.get(key) == f"{number}".encode()

    async def end(self) -> None:
        self._is_over = True
        await asyncio.gather(*self._tasks)


async def test_partitions_move_under_load_and_nothing_is_lost(cluster: Cluster) -> None:
    random = Random(7)
    async with AsyncClient(cluster.endpoints, timeout_s=20) as client:
        load = Load(client)
        for partition in [*range(PARTITIONS), *range(PARTITIONS)]:
            info = cluster.info(partition)
            assert cluster.map is not None
            (new,) = set(cluster.map.members) - set(info.replicas)
            await cluster.move(partition, random.choice(info.members), new)
        await load.end()
        assert load.counted > WRITERS
        assert await client.get("counter") == b"%d" % load.counted
        found = await client.get_many(list(load.put))
        assert list(found.values()) == [value.encode() for value in load.put.values()]


async def test_a_moved_replica_stays_deleted_after_a_restart_and_can_return_as_a_new_member(
    cluster: Cluster,
) -> None:
    async with AsyncClient(cluster.endpoints, timeout_s=20) as client:
        await client.put("key", "value")
        info = cluster.info(0)
        old, name = info.members[1], _name_of(cluster, info.replicas[1])
        assert cluster.map is not None
        (new,) = set(cluster.map.members) - set(info.replicas)
        await cluster.move(0, old, new)
        await cluster.nodes.pop(name).stop()
        await cluster.start(name)
        assert cluster.is_gone(0, replica_of(old))
        came = next(each for each in cluster.info(0).members if replica_of(each) == new)
        await cluster.move(0, came, replica_of(old))
        assert replica_of(old) in cluster.info(0).replicas
        assert old not in cluster.info(0).members
        assert await client.get("key") == b"value"


def _name_of(cluster: Cluster, replica: ReplicaId) -> str:
    assert cluster.map is not None
    node = cluster.map.replica(replica)
    assert node is not None
    return NodeId(node.node_id)
