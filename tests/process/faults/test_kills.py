"""SIGKILL of real nodes under load: no acknowledged write is lost, and no read is stale."""

import asyncio
from pathlib import Path
from threading import Timer

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from tests.support.leading import leading_node
from tests.support.registers import Workload

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

REGISTERS = 48
PAUSE_S = 0.05


async def test_nodes_killed_under_load_one_by_one_and_all_at_once_lose_nothing(
    tmp_path: Path,
) -> None:
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        async with AsyncClient(cluster.endpoints) as client:
            load = Workload(client, REGISTERS, pause_s=PAUSE_S)
            load.start()
            await load.wait_for_acks(REGISTERS)
            for _ in range(2):
                cluster.kill(await leading_node(client))
                await load.wait_for_acks(4 * REGISTERS)
                await asyncio.to_thread(cluster.up)
                await load.wait_for_acks(REGISTERS)
            for node in cluster.node_ids:
                cluster.kill(node)
            await asyncio.to_thread(cluster.up)
            await load.wait_for_acks(REGISTERS)
            await load.finish()
            await load.verify()
            assert load.tally.reads > 0


@pytest.mark.smoke
def test_a_single_threads_increments_apply_exactly_once_while_leaders_are_killed(
    tmp_path: Path,
) -> None:
    with (
        LocalCluster(data_dir=tmp_path / "cluster") as cluster,
        Client(cluster.endpoints, timeout_s=30) as client,
    ):
        count = 0
        for _ in range(3):
            leader = client.locate("counter").leader
            assert leader is not None
            killer = Timer(0.2, cluster.kill, (leader,))
            killer.start()
            while killer.is_alive() or client.locate("counter").leader in (None, leader):
                for _ in range(100):
                    count += 1
                    assert client.increment("counter") == count
                    assert client.get("counter") == str(count).encode()
            cluster.up()
