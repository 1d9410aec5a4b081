"""Snapshot traffic when a node joins: it receives its fair share, and the others receive
nothing."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from random import Random

import pytest

from kvstore import AsyncClient
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId, replica_of
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.peer.host_messages import SnapshotChunk
from kvstore.local.ports import free_ports
from kvstore.server.node.node import Node
from kvstore.server.node.process import real_dependencies
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica.snapshot.receiver import SnapshotReceiver
from kvstore.system.machine import COMPILED, installed_build
from kvstore.system.real import SystemClock
from tests.support.turns import settled
from tests.support.waiting import until

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(300),
    pytest.mark.skipif(installed_build() == COMPILED, reason="its methods cannot be replaced"),
]

NAMES = ("n1", "n2", "n3")
REPLICAS = 3
RECORDS = 20_000
VALUE_BYTES = 1000
"""The total exceeds what the nodes keep in their logs, so moves need snapshots."""
SETTLED_S_MAX = 200.0


class Cluster:
    """In-process nodes, which the test can inspect."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        ports = free_ports("127.0.0.1", len(NAMES) + 1)
        self._addresses = [f"127.0.0.1:{port}" for port in ports]
        self.endpoints = self._addresses[: len(NAMES)]
        self.nodes: list[Node] = []

    async def start(self, name: str, **begins_by: object) -> None:
        settings = NodeSettings.model_validate(
            {
                "node_id": name,
                "listen": self._addresses[len(self.nodes)],
                "data_dir": self._folder / name,
                "commit_log_segment_bytes": 8 << 20,
                "disk_reserve_bytes": 0,
                **begins_by,
            }
        )
        dependencies = real_dependencies(asyncio.get_running_loop(), SystemClock(), {})
        self.nodes.append(await Node.start(settings, dependencies))

    async def until(self, condition: Callable[[], object]) -> None:
        await until(condition, within_s=SETTLED_S_MAX, every_s=0.05)

    @property
    def map(self) -> ClusterMap:
        maps = [node.host.meta.map for node in self.nodes]
        return max((each for each in maps if each is not None), key=lambda each: each.epoch)

    def have_compacted(self) -> bool:
        """Returns whether the log of every partition replica has been compacted."""
        return all(
            replica.log.bounds.index
            for node in self.nodes
            for group, replica in node.host.replicas.items()
            if group != META_GROUP
        )


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path)
    initial = dict(zip(NAMES, cluster.endpoints, strict=True))
    try:
        for name in NAMES:
            await cluster.start(name, initial_nodes=initial)
        yield cluster
    finally:
        await asyncio.gather(*(node.stop() for node in cluster.nodes))
        await settled()  # closed transports release their sockets some turns later


async def test_a_node_that_joins_receives_its_fair_share_and_nothing_moves_between_the_others(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    received: dict[tuple[ReplicaId, int, int], int] = {}
    take = SnapshotReceiver.on_chunk

    def count(self: SnapshotReceiver, group: GroupId, chunk: SnapshotChunk) -> None:
        received[replica_of(chunk.to), chunk.stream, chunk.sequence] = len(chunk.data)
        take(self, group, chunk)

    monkeypatch.setattr(SnapshotReceiver, "on_chunk", count)
    async with AsyncClient(cluster.endpoints, timeout_s=SETTLED_S_MAX) as client:
        value = Random(1).randbytes(VALUE_BYTES)
        await client.put_many({b"%d" % number: value for number in range(RECORDS)})
        await cluster.until(cluster.have_compacted)
        received.clear()
        before = {node.me: set(cluster.map.partitions_of(node.me)) for node in cluster.nodes}
        await cluster.start("n4", join=cluster.endpoints)
        new = cluster.nodes[-1].me
        shares = len(cluster.map.partitions) * REPLICAS // len(cluster.nodes)
        await cluster.until(lambda: len(cluster.map.partitions_of(new)) == shares)
        await cluster.until(lambda: not any(info.is_moving for info in cluster.map.partitions))
    by_node: Counter[ReplicaId] = Counter()
    for (replica, _, _), size in received.items():
        by_node[replica] += size
    fair_bytes = RECORDS * VALUE_BYTES * REPLICAS / len(cluster.nodes)
    assert set(by_node) == {new}
    assert 0.9 * fair_bytes < by_node[new] < 1.1 * fair_bytes
    for replica, partitions in before.items():
        assert set(cluster.map.partitions_of(replica)) < partitions
