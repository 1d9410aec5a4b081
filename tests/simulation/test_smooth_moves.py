"""A node joins and is drained without stalling any client, whichever node leads meanwhile.

Simulated processors are free, so this measures only how long nodes wait for each other.
"""

import asyncio
from itertools import count
from typing import Final

import pytest

from kvstore import AsyncClient
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.simulation.runtime.trace import RunTrace
from tests.simulation.clusters import PARTITIONS, a_cluster

WRITE_S_MAX = 0.2
"""A third of the shortest election timeout. A write that meets the few milliseconds in which a
leader hands over finds no leader, and backs off for up to about 0.1 s."""
MOVED_S_MAX = 30.0


class Writer(SimulatedMachine):
    """Writes to each partition in a loop, and records the latency of each write."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(cluster.kernel, "writer")
        self._cluster = cluster
        self.duration_s: Final[list[float]] = []

    def start(self) -> None:
        self.new_process().spawn(self._write_all())

    async def _write_all(self) -> None:
        client = self.open_client(self._cluster, self.kernel.random("writer"))
        keys: dict[int, str] = {}
        numbers = map(str, count())
        while len(keys) < PARTITIONS:
            key = next(numbers)
            keys.setdefault((await client.locate(key)).partition, key)
        await asyncio.gather(*(self._write(client, key) for key in keys.values()))

    async def _write(self, client: AsyncClient, key: str) -> None:
        while True:
            began_s = self._cluster.now_s
            await client.put(key, bytes(200))
            self.duration_s.append(self._cluster.now_s - began_s)
            await asyncio.sleep(0.03)


def run_until_node_has_partitions(
    cluster: SimulatedCluster, node: SimulatedNode, partitions: int
) -> None:
    def has_settled() -> bool:
        cluster_map = cluster.map
        return (
            cluster_map is not None
            and len(cluster_map.partitions_of(node.replica_id)) == partitions
            and not any(info.is_moving for info in cluster_map.partitions)
        )

    kernel = cluster.kernel
    assert kernel.run_until(kernel.now_ns + int(MOVED_S_MAX * NS_PER_S), has_settled)
    kernel.run_until(kernel.now_ns + 2 * NS_PER_S)  # leadership follows


@pytest.mark.parametrize("seed", [1, 3])
def test_writes_do_not_stall_while_a_node_joins_and_is_drained(seed: int) -> None:
    kernel = Kernel(seed, RunTrace())
    cluster = a_cluster(kernel)
    for node in cluster.machines.values():
        node.start()
    kernel.run_until(6 * NS_PER_S)
    writer = Writer(cluster)
    writer.start()
    kernel.run_until(7 * NS_PER_S)
    new = cluster.add_node()
    new.start()
    run_until_node_has_partitions(cluster, new, PARTITIONS * 3 // 4)
    cluster.operator.drain(new)
    run_until_node_has_partitions(cluster, new, 0)
    assert len(writer.duration_s) > 500
    assert max(writer.duration_s) < WRITE_S_MAX
