"""Operations that fail inside the client: by their deadline, by cancellation, because the client is
closed, or because the outbox is full."""

import asyncio

import pytest

from kvstore import AsyncClient
from kvstore.client.dispatch import outbox
from kvstore.errors import (
    ClientClosed,
    DeadlineExceeded,
    Outcome,
    OutcomeUnknown,
    ResourceExhausted,
)
from tests.client import fake_cluster as fake
from tests.client.fake_cluster import FakeCluster
from tests.support.waiting import until

# --- deadlines


async def connected(cluster: FakeCluster) -> AsyncClient:
    """Returns a client that is connected to n1, which leads all partitions."""
    node = cluster.lead_all(1)
    kv = AsyncClient(node.address)
    await kv.get("key")
    node.calls.clear()
    return kv


async def block_lane(kv: AsyncClient, cluster: FakeCluster) -> asyncio.Task[int]:
    """Starts a write to partition 0 that hangs, so that later writes to it stay queued."""
    node = cluster.nodes[1]
    node.always = fake.hang
    task = asyncio.create_task(kv.put(cluster.keys_of(0, 1)[0], "held"))
    await until(lambda: len(node.calls) == 1)
    return task


async def unblock_lane(kv: AsyncClient, cluster: FakeCluster, held: asyncio.Task[int]) -> None:
    """Lets the hanging write complete, and then completes one more write to its partition."""
    cluster.nodes[1].always = None
    cluster.nodes[1].release.set()
    await held
    await kv.put(cluster.keys_of(0, 3)[2], "after")


@pytest.mark.usefixtures("patient")
async def test_a_write_that_times_out_in_the_queue_fails_definitely_and_is_not_sent(
    cluster: FakeCluster,
) -> None:
    async with await connected(cluster) as kv:
        held = await block_lane(kv, cluster)
        with pytest.raises(DeadlineExceeded, match="before the operation was sent") as caught:
            await kv.put(cluster.keys_of(0, 2)[1], "late", timeout_s=0.01)
        assert caught.value.outcome is Outcome.DEFINITE
        await unblock_lane(kv, cluster, held)
    assert sorted(cluster.data.values()) == [b"after", b"held"]


async def test_a_write_that_times_out_in_flight_has_an_unknown_outcome(
    cluster: FakeCluster,
) -> None:
    async with await connected(cluster) as kv:
        cluster.nodes[1].always = fake.hang
        with pytest.raises(OutcomeUnknown, match=r"the deadline passed while n1 .* had the write"):
            await kv.put("key", "value", timeout_s=0.3)
        assert len(cluster.nodes[1].calls) == 1


async def test_a_read_that_times_out_in_flight_raises_deadline_exceeded(
    cluster: FakeCluster,
) -> None:
    async with await connected(cluster) as kv:
        cluster.nodes[1].always = fake.hang
        with pytest.raises(DeadlineExceeded):
            await kv.get("key", timeout_s=0.05)


async def test_a_short_deadline_is_met_in_a_call_shared_with_long_ones(
    cluster: FakeCluster,
) -> None:
    async with await connected(cluster) as kv, asyncio.timeout(2):
        cluster.nodes[1].always = fake.hang
        slow = [asyncio.create_task(kv.get(f"key-{i}", timeout_s=60)) for i in range(10)]
        with pytest.raises(DeadlineExceeded):
            # As a task, this read starts after the others and shares their call.
            await asyncio.create_task(kv.get("key-1", timeout_s=0.03))
        assert not any(task.done() for task in slow)
        cluster.nodes[1].release.set()
        await asyncio.gather(*slow)


# --- cancelled callers


@pytest.mark.usefixtures("patient")
async def test_a_write_that_is_cancelled_in_the_queue_is_not_sent(cluster: FakeCluster) -> None:
    async with await connected(cluster) as kv:
        held = await block_lane(kv, cluster)
        late = asyncio.create_task(kv.put(cluster.keys_of(0, 2)[1], "late"))
        await asyncio.sleep(0)
        late.cancel()
        with pytest.raises(asyncio.CancelledError):
            await late
        await unblock_lane(kv, cluster, held)
    assert sorted(cluster.data.values()) == [b"after", b"held"]


async def test_the_result_of_a_write_cancelled_in_flight_is_ignored(cluster: FakeCluster) -> None:
    async with await connected(cluster) as kv:
        node = cluster.nodes[1]
        node.always = fake.hang
        gone = asyncio.create_task(kv.put("{t}gone", "1"))
        remaining = asyncio.create_task(kv.put("{t}stays", "2"))
        await until(lambda: len(node.calls) == 1)
        gone.cancel()
        node.release.set()
        with pytest.raises(asyncio.CancelledError):
            await gone
        assert await remaining == 2


# --- closing the client


@pytest.mark.usefixtures("patient")
async def test_close_fails_in_flight_writes_as_unknown_and_queued_ones_as_definite(
    cluster: FakeCluster,
) -> None:
    kv = await connected(cluster)
    sent = await block_lane(kv, cluster)
    queued = asyncio.create_task(kv.put(cluster.keys_of(0, 2)[1], "queued"))
    reading = asyncio.create_task(kv.get("key"))
    await until(lambda: len(cluster.nodes[1].calls) == 2)
    await kv.aclose()
    with pytest.raises(OutcomeUnknown, match=r"n1 .* had the write; then the client was closed"):
        await sent
    with pytest.raises(ClientClosed, match="nothing was applied") as caught:
        await queued
    assert caught.value.outcome is Outcome.DEFINITE
    with pytest.raises(ClientClosed):
        await reading


async def test_close_fails_operations_that_wait_for_the_first_cluster_map() -> None:
    port, sock = fake.free_port()
    kv = AsyncClient(f"127.0.0.1:{port}")
    waiting = asyncio.create_task(kv.put("key", "value"))
    await asyncio.sleep(0)
    await kv.aclose()
    with pytest.raises(ClientClosed):
        await waiting
    sock.close()


async def test_operations_on_a_closed_client_raise_client_closed(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "value")
    await kv.aclose()
    await kv.aclose()

    async def scan() -> object:
        return [entry async for entry in kv.scan()]

    operations = (kv.put("key", "value"), kv.delete("key"), kv.get("key"), scan(), kv.status())
    for each in operations:
        with pytest.raises(ClientClosed):
            await each


@pytest.mark.usefixtures("patient")
async def test_close_leaves_no_task_behind(cluster: FakeCluster) -> None:
    before = asyncio.all_tasks()
    kv = await connected(cluster)
    held = await block_lane(kv, cluster)
    parked = asyncio.create_task(kv.get("key"))
    await cluster.nodes[2].stop()
    await kv.aclose()
    await asyncio.gather(held, parked, return_exceptions=True)
    cluster.nodes[1].release.set()
    # The fake node's tasks end with its calls, except one: newer releases of grpcio start a new
    # task after each call, which waits to accept the next one.
    await until(
        lambda: all(
            "AioServer._request_call" in repr(task) for task in asyncio.all_tasks() - before
        )
    )


# --- the size limit of the outbox


@pytest.mark.usefixtures("patient")
async def test_a_full_outbox_rejects_writes_until_it_has_space_again(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.client.dispatch.dispatcher.OUTBOX_BYTES_MAX", 10_000)
    monkeypatch.setattr(outbox, "OUTBOX_BYTES_MAX", 10_000)
    async with await connected(cluster) as kv:
        held = await block_lane(kv, cluster)
        keys = cluster.keys_of(0, 200)[1:]
        waiting = [asyncio.create_task(kv.put(key, bytes(100))) for key in keys]
        await asyncio.sleep(0)
        refused = [task for task in waiting if task.done()]
        assert 0 < len(refused) < len(waiting)
        for task in refused:
            with pytest.raises(ResourceExhausted, match="the limit is 10000"):
                await task
        cluster.nodes[1].always = None
        cluster.nodes[1].release.set()
        await asyncio.gather(held, *(task for task in waiting if task not in refused))
        await kv.put(keys[0], "room again")


@pytest.mark.usefixtures("patient")
async def test_cancelled_operations_free_their_space_in_the_outbox(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.client.dispatch.dispatcher.OUTBOX_BYTES_MAX", 10_000)
    monkeypatch.setattr(outbox, "OUTBOX_BYTES_MAX", 10_000)
    monkeypatch.setattr(outbox, "COMPACT_INTERVAL_S", 0)
    async with await connected(cluster) as kv:
        held = await block_lane(kv, cluster)
        key = cluster.keys_of(0, 2)[1]
        for _ in range(10):
            late = asyncio.create_task(kv.put(key, bytes(8_000)))
            await asyncio.sleep(0)
            late.cancel()
            with pytest.raises(asyncio.CancelledError):
                await late
        cluster.nodes[1].release.set()
        await held


async def test_close_completes_although_a_call_was_cancelled_before_it_started(
    cluster: FakeCluster,
) -> None:
    kv = await connected(cluster)
    write = asyncio.create_task(kv.put("key", "value"))
    while not (calls := [call for lane in fake.dispatcher_of(kv).lanes for call in lane.calls]):
        await asyncio.sleep(0)
    for call in calls:
        assert call.response is not None
        call.response.cancel()
    await kv.aclose()
    with pytest.raises(OutcomeUnknown, match="then the client was closed"):
        await write


async def test_a_closed_client_starts_no_map_refresh(cluster: FakeCluster) -> None:
    kv = await connected(cluster)
    dispatcher, _ = await kv._core.begin(None)
    await kv.aclose()
    tasks = asyncio.all_tasks()
    refresh = dispatcher.refresher.request()  # as does a call that fails during the close
    assert asyncio.all_tasks() <= tasks
    assert not await refresh
