"""Operations that share a call do not affect each other's outcome."""

import asyncio

import pytest

from kvstore import AsyncClient
from kvstore.errors import OutcomeUnknown
from tests.client import fake_cluster as fake
from tests.client.fake_cluster import FakeCluster
from tests.support.turns import settled
from tests.support.waiting import until


@pytest.mark.usefixtures("patient")
async def test_a_write_that_times_out_in_flight_does_not_affect_others_in_its_call(
    cluster: FakeCluster,
) -> None:
    node = cluster.lead_all(1)
    async with AsyncClient(node.address) as kv:
        await kv.cluster_map()
        node.always = fake.hang
        first, second, third = cluster.keys_of(0, 3)
        early, late, last = (
            asyncio.create_task(kv.put(key, key, timeout_s=timeout_s))
            for key, timeout_s in ((first, 30), (second, 0.05), (third, 30))
        )
        with pytest.raises(OutcomeUnknown):
            await late
        await until(lambda: len(node.calls) == 1)
        node.release.set()
        assert await early < await last
    assert len(node.calls) == 1


async def held(node: fake.FakeNode, kv: AsyncClient, keys: list[bytes]) -> list[asyncio.Task[int]]:
    """Starts puts, and returns them once the node has a call."""
    puts = [asyncio.create_task(kv.put(key, b"", timeout_s=30)) for key in keys]
    await until(lambda: len(node.calls) >= 1)
    await settled()
    return puts


@pytest.mark.usefixtures("patient")
async def test_operations_queued_behind_a_call_share_the_next_one(cluster: FakeCluster) -> None:
    node = cluster.lead_all(1)
    async with AsyncClient(node.address) as kv:
        await kv.cluster_map()
        node.always = fake.hang
        puts = await held(node, kv, cluster.keys_of(0, 1))
        puts += await held(node, kv, cluster.keys_of(1, 300) + cluster.keys_of(2, 300))
        assert len(node.calls) == 1
        node.release.set()
        await asyncio.gather(*puts)
    assert [list(call.partition_ids) for call in node.calls] == [[0], [1, 2]]
