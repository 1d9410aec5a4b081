"""Sends merged scans to random nodes throughout the faults, for the check in merged_scans.py.

The client library would ask only leaders, and would stop for a while after some refusals.
"""

import asyncio
from contextlib import suppress
from typing import Final

from kvstore.client.dispatch.read_sections import EMPTY_SCAN
from kvstore.client.transport.channel import BATCH
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.status import CallFailed
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.runtime.machine import SimulatedMachine
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop

_SCANS_PER_RUN: Final = 60


class Lister(SimulatedMachine):
    """A client machine that only sends merged scans."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        super().__init__(cluster.kernel, "lister")
        self._cluster = cluster

    def start(self) -> None:
        """Starts sending, unless the nodes of this run would refuse every scan."""
        config = self._cluster.config
        settings = config.any_settings
        may_hold_all = config.nodes <= settings.replicas + 1
        if may_hold_all and not (settings.lease_reads or config.has_auth or config.slow_reads):
            process = self.new_process()
            process.spawn(self._send_scans(process))

    async def _send_scans(self, process: ProcessLoop) -> None:
        cluster, random = self._cluster, self.kernel.random("lister")
        for _ in range(_SCANS_PER_RUN):
            await asyncio.sleep(
                random.uniform(0, 2 * cluster.config.fault_phase_s) / _SCANS_PER_RUN
            )
            if cluster.up_nodes:
                node = random.choice(cluster.up_nodes)
                process.spawn(self._scan(node.settings.advertised_address))

    async def _scan(self, address: str) -> None:
        request = kv_pb2.BatchRequest(
            partition_ids=[0], kinds=[kv_pb2.SECTION_KIND_SCAN_MERGED], bodies=[EMPTY_SCAN]
        )
        channel = self.open_channel(self._cluster, address)
        try:
            with suppress(CallFailed):
                await channel.call(BATCH, request, self._cluster.client_timeout_s)
        finally:
            self.close_channel(channel)
