"""Lease reads while the leader is cut off from the other nodes, but not from a client.

They see every acknowledged write as long as clock drift stays within the `--lease-reads` bound.
"""

import asyncio

import pytest

from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.faults.context import links_between
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.simulation.runtime.trace import RunTrace
from tests.simulation.clusters import a_cluster

KEY = "key"


class CountingWriter(SimulatedMachine):
    """Writes increasing numbers to a key, and records when each was acknowledged."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(cluster.kernel, "writer")
        self._cluster = cluster
        self.acknowledged: list[tuple[float, int]] = []

    def start(self) -> None:
        self.new_process().spawn(self._write())

    async def _write(self) -> None:
        client = self.open_client(self._cluster, self.kernel.random("writer"), all_endpoints=True)
        number = 0
        while True:
            number += 1
            await client.put(KEY, str(number), timeout_s=60)
            self.acknowledged.append((self._cluster.now_s, number))
            await asyncio.sleep(0.005)


class Reader(SimulatedMachine):
    """Reads the key, and counts the reads that miss a write acknowledged before they began."""

    def __init__(self, writer: CountingWriter) -> None:
        super().__init__(writer.kernel, "reader")
        self._writer = writer
        self.reads = 0
        self.stale = 0

    def start(self) -> None:
        self.new_process().spawn(self._read())

    async def _read(self) -> None:
        cluster = self._writer._cluster
        client = self.open_client(cluster, self.kernel.random("reader"), all_endpoints=True)
        while True:
            known = self._writer.acknowledged[-1][1] if self._writer.acknowledged else 0
            found = int(await client.get(KEY, timeout_s=60) or 0)
            self.reads += 1
            self.stale += found < known
            await asyncio.sleep(0.005)


def started(seed: int, rates: dict[str, float]) -> SimulatedCluster:
    """Returns a cluster of one partition with an elected leader and these clock rates."""
    cluster = a_cluster(Kernel(seed, RunTrace()), rates, partitions=1, lease_reads=1000)
    for node in cluster.machines.values():
        node.start()
    cluster.kernel.run_until(6 * NS_PER_S)
    return cluster


def stale_reads(cluster: SimulatedCluster) -> int:
    """Returns how many reads are stale while the leader is cut off from all but the reader."""
    kernel = cluster.kernel
    writer = CountingWriter(cluster)
    reader = Reader(writer)
    for client in (writer, reader):
        client.start()
    kernel.run_until(kernel.now_ns + NS_PER_S)
    (leader,) = cluster.leader_names()
    others = [name for name in cluster.machines if name != leader]
    for link in links_between([leader], [*others, "writer"]):
        cluster.network.cut(*link)
    kernel.run_until(kernel.now_ns + 3 * NS_PER_S)
    assert reader.reads > 100
    assert cluster.leader_names() != [leader]
    return reader.stale


@pytest.mark.parametrize("seed", range(3))
def test_lease_reads_are_never_stale_if_clock_drift_is_within_the_bound(seed: int) -> None:
    assert stale_reads(started(seed, {"n1": 1.001, "n2": 0.999})) == 0


def test_lease_reads_can_be_stale_if_clock_drift_exceeds_the_bound() -> None:
    (leader,) = started(1, {}).leader_names()
    rates = dict.fromkeys(("n1", "n2", "n3"), 2.0)
    assert stale_reads(started(1, rates | {leader: 0.5})) > 0
