"""A node joins and is drained without stalling any client, whichever node leads meanwhile.

Simulated processors are free, so this measures only how long nodes wait for each other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from itertools import count
from pathlib import Path
from typing import Final

import pytest

from kvstore.client import AsyncClient
from kvstore.node.settings.settings import NodeSettings
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.config import PORT, ClientLoad, RunConfig, node_names
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.simulation.runtime.network import NetworkConditions
from kvstore.proof.simulation.runtime.trace import RunTrace

PARTITIONS = 4
DISK_S = 0.002
WRITE_S_MAX = 0.2
"""A third of the shortest election timeout. A write that meets the few milliseconds in which a
leader hands over finds no leader, and backs off for up to about 0.1 s."""
MOVED_S_MAX = 30.0


def a_cluster(
    kernel: Kernel, rates: Mapping[str, float] | None = None, nodes: int = 3, **more: object
) -> SimulatedCluster:
    """Returns `nodes` nodes with default settings, overridden by `more`, and these clock `rates`.

    Their logs are compacted early, so that moves need snapshots.
    """
    names = node_names(nodes)
    fields: dict[str, object] = {
        name: field.default for name, field in NodeSettings.model_fields.items()
    } | {
        "initial_nodes": {name: f"{name}:{PORT}" for name in names},
        "data_dir": Path("/data"),
        "partitions": PARTITIONS,
        "commit_log_segment_bytes": 1 << 14,
        "commit_log_kept_segments": 0,
        "disk_reserve_bytes": 0,
        **more,
    }
    settings = {
        name: NodeSettings.model_construct(
            None, **fields | {"node_id": name, "listen": f"{name}:{PORT}"}
        )
        for name in names
    }
    no_load = ClientLoad(0, 0, 1, 1.0, 1.0, 0, 0.0, 0.0, 1)
    shape = RunConfig(
        len(names), settings, NetworkConditions(), DISK_S, no_load, 0.0, dict(rates or {})
    )
    return SimulatedCluster(kernel, shape, ())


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
