"""Overloads a simulated cluster while its workloads and other faults go on."""

import asyncio
from contextlib import suppress
from typing import Final

from kvstore import AsyncClient
from kvstore.errors import KVStoreError
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.runtime.cpu import ALL_WORK
from kvstore.proof.simulation.runtime.machine import SimulatedMachine

_SHARES: Final = (0.03, 0.05, 0.08)
_CLIENTS: Final = 24
_COUNTS_PER_CORE_S: Final = 3000
"""Several times as many counts as a node with a whole core can serve."""
_STARTS_AFTER_S: Final = 2.0
_RECORD_EVERY_S: Final = 0.5


class OverloadPhase:
    """Gives each node a small share of a core, and floods the nodes with counts of an empty range.

    The counts change nothing, so the history need not record them.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self._cluster = cluster
        self._random = cluster.kernel.random("overload")
        self._machine = SimulatedMachine(cluster.kernel, "flood")
        self._share = self._random.choice(_SHARES)
        self.was_overloaded = False
        """Whether a node has considered itself overloaded."""

    def start(self) -> None:
        """Begins the overload once the cluster has had time to start."""
        loop = self._machine.new_process()
        loop.spawn(self._limit_nodes())
        loop.spawn(self._flood())

    def end(self) -> None:
        """Ends the flood and lifts the quotas."""
        self._machine.end_process()
        for node in self._cluster.machines.values():
            node.cpu.limit(None)
            node.record_state_change("overload over")

    async def _limit_nodes(self) -> None:
        await asyncio.sleep(_STARTS_AFTER_S)
        for node in self._cluster.machines.values():
            node.cpu.limit(self._share, ALL_WORK)
        while True:
            for node in self._cluster.machines.values():
                node.record_state_change("overload")  # with short timeouts, it may cost a leader
                self.was_overloaded |= node.is_up and node.host.links.overload_ms > 0
            await asyncio.sleep(_RECORD_EVERY_S)

    async def _flood(self) -> None:
        machine, random = self._machine, self._random
        clients = [machine.open_client(self._cluster, random) for _ in range(_CLIENTS)]
        await asyncio.sleep(_STARTS_AFTER_S)
        while machine.loop is not None:
            machine.loop.spawn(_count(random.choice(clients)))
            await asyncio.sleep(random.expovariate(_COUNTS_PER_CORE_S * self._share))


async def _count(client: AsyncClient) -> None:
    with suppress(KVStoreError):
        await client.count(prefix="flood/", timeout_s=3.0)
