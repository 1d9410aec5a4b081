"""On SIGTERM a node transfers its leaderships and flushes, so its next start replays little."""

import asyncio
import re
import time
from pathlib import Path

import pytest

from kvstore import AsyncClient, LocalCluster
from tests.support.registers import Workload

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

EXIT_S_MAX = 5.0


def entries_to_replay(cluster: LocalCluster, node: str) -> int:
    """Returns how many entries the node replayed at its last start, according to its log."""
    return int(re.findall(r"entries_to_replay=(\d+)", cluster.logs(node))[-1])


async def test_a_graceful_shutdown_under_load_is_quick_and_fails_no_write(
    tmp_path: Path,
) -> None:
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        async with AsyncClient(cluster.endpoints) as client:
            load = Workload(client, 32, pause_s=0.02)
            load.start()
            for node in cluster.node_ids:
                await load.wait_for_acks(200)
                started = time.monotonic()
                await asyncio.to_thread(cluster.stop, node)
                assert time.monotonic() - started < EXIT_S_MAX
                await load.wait_for_acks(200)
                await asyncio.to_thread(cluster.up)
            await load.finish()
            await load.verify()
            assert load.tally.refused == 0
        cluster.down()
        await asyncio.to_thread(cluster.up)
        for node in cluster.node_ids:
            assert entries_to_replay(cluster, node) < 50, "shutdown flushes applied entries"
