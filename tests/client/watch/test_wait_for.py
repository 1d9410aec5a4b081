"""Waiting until a key exists, is gone or has changed."""

import asyncio

import pytest

from kvstore import AsyncClient, DeadlineExceeded
from kvstore.client.watch.wait_for import Until
from kvstore.generated.kvstore.v1 import kv_pb2
from tests.client.fake_cluster import Context, FakeCluster, FakeNode


async def test_wait_for_returns_at_once_if_the_condition_already_holds(kv: AsyncClient) -> None:
    assert await kv.wait_for("k", "gone") is None
    revision = await kv.put("k", "v")
    found = await kv.wait_for("k")
    assert found is not None
    assert (found.value, found.mod_revision) == (b"v", revision)
    assert await kv.wait_for("k", "changed", revision=revision - 1) == found


async def test_wait_for_returns_when_the_condition_becomes_true(kv: AsyncClient) -> None:
    waiting = asyncio.create_task(kv.wait_for("k"))
    await asyncio.sleep(0.05)
    await kv.put("k", "v")
    found = await waiting
    assert found is not None
    waiting = asyncio.create_task(kv.wait_for("k", "changed"))
    also = asyncio.create_task(kv.wait_for("k", "changed", revision=found.mod_revision))
    gone = asyncio.create_task(kv.wait_for("k", "gone"))
    await asyncio.sleep(0.05)
    await kv.put("k", "w")
    for each in (waiting, also):
        changed = await each
        assert changed is not None
        assert changed.value == b"w"
    assert not gone.done()
    await kv.delete("k")
    assert await gone is None


@pytest.mark.parametrize("until", ["exists", "gone", "changed"])
async def test_wait_for_notices_a_condition_that_holds_only_briefly(
    kv: AsyncClient, cluster: FakeCluster, until: Until
) -> None:
    """Right after the first read, another client puts or deletes the key, and reverts that."""
    partition = cluster.partitions[cluster.partition_of(b"k")]
    if until == "gone":
        await kv.put("k", "before")

    async def look(
        node: FakeNode, request: kv_pb2.BatchRequest, context: Context
    ) -> kv_pb2.BatchResponse:
        answer = node.honest(request)
        if until == "gone":
            partition._remove(b"k")
        partition._store(b"k", b"v", 0)
        if until != "gone":
            partition._remove(b"k")
        return answer

    cluster.leader_of(b"k").faults.append(look)
    found = await kv.wait_for("k", until)
    assert (found and found.value) == (b"v" if until == "exists" else None)


async def test_wait_for_raises_deadline_exceeded_at_its_timeout(kv: AsyncClient) -> None:
    with pytest.raises(DeadlineExceeded, match=r"key 'k' does not exist after 0\.1 s"):
        await kv.wait_for("k", timeout_s=0.1)
