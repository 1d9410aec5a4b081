"""Many rounds of kill -9 on real nodes; prints what it measured.

KVSTORE_CHAOS_KILLS says how many leaders die.
"""

import asyncio
import math
import os
import time
from collections import Counter
from pathlib import Path
from statistics import median

import pytest

from kvstore import AsyncClient, KVStoreError, LocalCluster
from tests.support.registers import Workload

KILLS = int(os.environ.get("KVSTORE_CHAOS_KILLS") or 20)
BLACKOUTS = 20
REGISTERS = 48
ELECTION_TIMEOUT_S_MAX = 1.2

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(900 + 60 * KILLS)]


async def resumes_after_s(client: AsyncClient, keys: list[bytes]) -> float:
    """Returns how long it takes to write each key once, retrying writes that fail or time out."""
    started = time.monotonic()

    async def write(key: bytes) -> None:
        while True:
            try:
                await client.put(key, b"again", timeout_s=0.25)
            except KVStoreError:
                continue
            return

    await asyncio.gather(*(write(key) for key in keys))
    return time.monotonic() - started


async def test_writes_resume_about_one_election_timeout_after_a_leaders_death(
    tmp_path: Path,
) -> None:
    keys = [b"key %d" % number for number in range(64)]
    took_s: list[float] = []
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        async with AsyncClient(cluster.endpoints) as client:
            for _ in range(KILLS):
                places = {key: (await client.locate(key)).leader for key in keys}
                victim = Counter(filter(None, places.values())).most_common(1)[0][0]
                led = [key for key, leader in places.items() if leader == victim]
                cluster.kill(victim)
                took_s.append(await resumes_after_s(client, led))
                await asyncio.to_thread(cluster.up)
                await resumes_after_s(client, keys)
    took_s.sort()
    p50_s, p99_s = median(took_s), took_s[math.ceil(0.99 * KILLS) - 1]
    print(
        f"\n{KILLS} kills: writes of all partitions of the dead leader resumed after"
        f" {p50_s:.2f} s (median), {p99_s:.2f} s (99 of 100), {took_s[0]:.2f} to {took_s[-1]:.2f} s"
    )
    assert p50_s <= 1.5 * ELECTION_TIMEOUT_S_MAX
    assert p99_s <= 3 * ELECTION_TIMEOUT_S_MAX


async def test_killing_all_nodes_at_once_under_load_loses_nothing(tmp_path: Path) -> None:
    with LocalCluster(data_dir=tmp_path / "cluster") as cluster:
        async with AsyncClient(cluster.endpoints) as client:
            load = Workload(client, REGISTERS)
            load.start()
            for number in range(BLACKOUTS):
                await load.wait_for_acks((4 + number % 5) * REGISTERS)
                for node in cluster.node_ids:
                    cluster.kill(node)
                await asyncio.to_thread(cluster.up)
                await load.wait_for_acks(REGISTERS)
            await load.finish()
            await load.verify()
            print(f"\n{BLACKOUTS} blackouts: {load.tally}")
