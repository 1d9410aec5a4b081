"""SIGKILL during log rotation, flushes and snapshot transfers loses nothing.

Files have their minimum size and values are large, so in most rounds a node dies during a segment
rollover, a flush, a segment release or a snapshot. `KVSTORE_CHAOS_SEED` reproduces a run's choices.
"""

import asyncio
import os
import time
from pathlib import Path
from random import Random
from statistics import median

import pytest

from kvstore import AsyncClient, LocalCluster
from tests.support.registers import Workload

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(3600)]

KILLS = 200
BLACKOUTS = 50
REGISTERS = 48
VALUE_BYTES = 16_384
SETTINGS = {
    "commit_log_segment_bytes": 8 << 20,
    "commit_log_kept_segments": 1,
    "commit_log_lagging_segments": 1,
}


def make_random() -> Random:
    seed = int(os.environ.get("KVSTORE_CHAOS_SEED", time.time_ns()))
    print(f"\nKVSTORE_CHAOS_SEED={seed}")
    return Random(seed)


def log_segments(cluster: LocalCluster) -> tuple[int, int]:
    """Returns how many log segments all nodes have created, and how many they have released.

    Both follow from the file names, which are increasing numbers.
    """
    begun = released = 0
    for node in cluster.node_ids:
        files = sorted((cluster.data_dir / node).rglob("*.segment"))
        begun += int(files[-1].stem, 16)
        released += int(files[0].stem, 16) - 1
    return begun, released


async def test_kills_of_one_node_under_load_lose_nothing(tmp_path: Path) -> None:
    random = make_random()
    took_s: list[float] = []
    with LocalCluster(data_dir=tmp_path / "cluster", settings=SETTINGS) as cluster:
        async with AsyncClient(cluster.endpoints) as client:
            load = Workload(client, REGISTERS, value_bytes=VALUE_BYTES)
            load.start()
            for _ in range(KILLS):
                await load.wait_for_acks(random.randrange(1, 40) * REGISTERS)
                cluster.kill(random.choice(cluster.node_ids))
                # Sometimes long enough for the others to compact entries that the dead node needs.
                await load.wait_for_acks(random.choice([1, 1, 1, 80]) * REGISTERS)
                began_s = time.monotonic()
                await asyncio.to_thread(cluster.up)
                took_s.append(time.monotonic() - began_s)
            await load.finish()
            await load.verify()
            begun, released = log_segments(cluster)
    print(
        f"{KILLS} kills of one node: {load.tally}; back in service after"
        f" {median(took_s):.1f} s (median), {max(took_s):.1f} s at most;"
        f" {begun} segments begun, {released} let go of"
    )
    assert released > KILLS / 10, "too few segments were released to exercise log rotation"


async def test_kills_of_all_nodes_under_load_lose_nothing(tmp_path: Path) -> None:
    random = make_random()
    with LocalCluster(data_dir=tmp_path / "cluster", settings=SETTINGS) as cluster:
        async with AsyncClient(cluster.endpoints) as client:
            load = Workload(client, REGISTERS, value_bytes=VALUE_BYTES)
            load.start()
            for _ in range(BLACKOUTS):
                await load.wait_for_acks(random.randrange(1, 60) * REGISTERS)
                for node in random.sample(cluster.node_ids, len(cluster.node_ids)):
                    cluster.kill(node)
                await asyncio.to_thread(cluster.up)
            await load.finish()
            await load.verify()
            begun, released = log_segments(cluster)
    print(
        f"{BLACKOUTS} blackouts of all nodes: {load.tally};"
        f" {begun} segments begun, {released} let go of"
    )
    assert released > BLACKOUTS / 10
