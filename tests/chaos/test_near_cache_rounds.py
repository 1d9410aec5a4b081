"""Near caches while nodes die: no read is older than its level allows.

KVSTORE_CHAOS_READS says how many reads the long test makes.
"""

import asyncio
import os
from random import Random

import pytest

from kvstore import LocalCluster
from tests.support.cached_reads import CachedReads

READS = int(os.environ.get("KVSTORE_CHAOS_READS") or 1_000_000)
SEED = int(os.environ.get("KVSTORE_CHAOS_SEED") or 1)
PARTITIONS = 8
CLIENTS = 6
ROUND_S = 3.0

pytestmark = [pytest.mark.process, pytest.mark.timeout(1800)]


async def break_nodes(cluster: LocalCluster, random: Random) -> None:
    """Repeatedly kills or pauses a random node, and then restarts or resumes it."""
    while True:
        await asyncio.sleep(random.uniform(0, ROUND_S))
        node = random.choice(cluster.node_ids)
        end, begin = random.choice(((cluster.kill, cluster.start), (cluster.pause, cluster.resume)))
        await asyncio.to_thread(end, node)
        try:
            await asyncio.sleep(random.uniform(0, ROUND_S))
        finally:
            await asyncio.to_thread(begin, node)


async def judged(reads: int, at_once: int) -> CachedReads:
    with LocalCluster(nodes=3, partitions=PARTITIONS) as cluster:
        load = CachedReads(cluster.endpoints, PARTITIONS, CLIENTS, reads, at_once)
        breaking = asyncio.create_task(break_nodes(cluster, Random(SEED)))
        await load.run()
        breaking.cancel()
        await asyncio.wait((breaking,))
    print(f"{load.reads} reads, {load.hits / load.reads:.1%} from caches; {load.writes} writes")
    assert list(load.violations()) == []
    assert load.reads >= reads
    return load


async def test_no_cached_read_is_older_than_its_level_allows() -> None:
    load = await judged(reads=20_000, at_once=100)
    assert load.hits > load.reads // 4


@pytest.mark.chaos
async def test_no_cached_read_of_a_million_is_older_than_its_level_allows() -> None:
    load = await judged(READS, at_once=6000)
    assert load.hits > load.reads // 2
