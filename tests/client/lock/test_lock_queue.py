"""The queue of a lock: waiters are served in order, and woken by the change stream."""

import asyncio
import gc
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from random import Random

import pytest

from kvstore import AsyncClient
from kvstore.client.lock import lock_wait
from kvstore.client.lock.lock import Lock
from kvstore.client.lock.lock_events import HandoverWatch
from kvstore.client.lock.lock_queue import HandoverNotice, LockQueue
from kvstore.client.lock.lock_wait import EntrySlots
from kvstore.codec.routing import routing_key
from kvstore.errors import Fenced, LockTimeout
from tests.client.fake_cluster import FakeCluster
from tests.support.waiting import until

NAME = "nightly"


@pytest.fixture
async def clients(cluster: FakeCluster) -> AsyncIterator[list[AsyncClient]]:
    """Five independent clients."""
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(
                AsyncClient(cluster.endpoints, random=Random(10 + number))
            )
            for number in range(5)
        ]


def queue_entries(cluster: FakeCluster) -> list[bytes]:
    return sorted(key for key in cluster.data if b"/queue/" in key and not key.endswith(b"/"))


async def queued(cluster: FakeCluster, lock: Lock) -> asyncio.Task[None]:
    """Starts acquiring `lock`, and returns the task once it has joined the queue."""
    before = len(queue_entries(cluster))
    waiting = asyncio.create_task(lock.acquire())
    await until(lambda: len(queue_entries(cluster)) > before)
    return waiting


async def test_the_lock_goes_to_waiters_in_fifo_order(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster
) -> None:
    holder = kv.lock(NAME)
    await holder.acquire()
    locks = [client.lock(NAME, timeout_s=60) for client in clients]
    waiting = [await queued(cluster, lock) for lock in locks]
    for lock, task in zip(locks, waiting, strict=True):
        await holder.release()
        await asyncio.wait_for(task, 10)
        assert [other.done() for other in waiting].count(True) == waiting.index(task) + 1
        assert lock.token > 0
        record = await kv.get_record(NAME)
        assert record is not None
        assert record.create_revision == lock.token
        holder = lock
    await holder.release()
    assert cluster.data == {}


async def test_contending_clients_get_the_lock_in_turn(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster
) -> None:
    turns: list[int] = []

    async def take_turns(number: int) -> None:
        for _ in range(20):
            async with clients[number].lock(NAME, timeout_s=60):
                turns.append(number)
                await asyncio.sleep(0.002)

    async with kv.lock(NAME):
        tasks = [asyncio.create_task(take_turns(number)) for number in range(5)]
        await until(lambda: len(queue_entries(cluster)) == 5)
    await asyncio.gather(*tasks)
    for first in range(0, 90, 5):
        assert len(set(turns[first : first + 5])) >= 4, turns


async def test_a_queue_entry_is_removed_when_its_waiter_times_out_or_is_cancelled(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster
) -> None:
    async with kv.lock(NAME):
        with pytest.raises(LockTimeout, match=r"held by another for 0.2 s"):
            await clients[0].lock(NAME, timeout_s=0.2).acquire()
        waiting = await queued(cluster, clients[1].lock(NAME, timeout_s=60))
        waiting.cancel()
        await asyncio.wait((waiting,))
        assert queue_entries(cluster) == []


async def test_a_waiter_that_died_holds_up_the_others_for_one_ttl(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster
) -> None:
    async with kv.lock(NAME):
        dead = await queued(cluster, clients[0].lock(NAME, ttl=10, timeout_s=60))
        living = await queued(cluster, clients[1].lock(NAME, ttl=10, timeout_s=60))
        entry_key = queue_entries(cluster)[0]
        partition = cluster.partitions[cluster.partition_of(entry_key)]
        kept = partition.data[entry_key]
        dead.cancel()
        await asyncio.wait((dead,))
        partition.data[entry_key] = kept
    assert not living.done()
    partition.clock_ms += 10_000
    partition.expire()
    await asyncio.wait_for(living, 10)


async def test_a_handover_skips_a_waiter_that_has_left(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster
) -> None:
    queue = LockQueue(kv, b"", NAME.encode())
    holder, gone, next_one = [bytes([number]) * 16 for number in (1, 2, 3)]
    await kv.put(NAME, holder, ttl=10)
    entry_key = queue.new_entry_key(gone)
    await kv.transaction(then=queue.renewal_writes(entry_key, 10))
    known = await queue.head()
    await kv.transaction(then=queue.renewal_writes(queue.new_entry_key(next_one), 10))
    await kv.delete(entry_key)
    await queue.hand_over(holder, known)
    assert await kv.get(NAME) == next_one


async def test_a_waiter_that_comes_at_the_last_moment_gets_the_lock(kv: AsyncClient) -> None:
    queue = LockQueue(kv, b"", NAME.encode())
    holder, waiter = bytes([1]) * 16, bytes([2]) * 16
    await kv.put(NAME, holder, ttl=10)
    nobody = await queue.head()
    await kv.transaction(then=queue.renewal_writes(queue.new_entry_key(waiter), 10))
    await queue.hand_over(holder, nobody)
    assert await kv.get(NAME) == waiter


async def test_a_newcomer_gives_a_free_lock_to_the_first_in_the_queue(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster
) -> None:
    queue, first = LockQueue(kv, b"", NAME.encode()), bytes([1]) * 16
    await kv.transaction(then=queue.renewal_writes(queue.new_entry_key(first), 10))
    newcomer = asyncio.create_task(clients[0].lock(NAME, timeout_s=60).acquire())
    await until(lambda: NAME.encode() in cluster.data)
    assert await kv.get(NAME) == first
    await queue.hand_over(first, None)
    await asyncio.wait_for(newcomer, 10)


@pytest.mark.parametrize("end", ["expired", "deleted"])
async def test_a_lock_that_is_freed_without_a_handover_goes_to_the_first_in_the_queue(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster, end: str
) -> None:
    """The first waiter is the slowest to notice: the others try every 30 ms."""
    await kv.put(NAME, "holder", ttl=0.01)
    first = await queued(cluster, clients[0].lock(NAME, ttl=60, timeout_s=60))
    others = [await queued(cluster, each.lock(NAME, ttl=0.1, timeout_s=60)) for each in clients[1:]]
    if end == "deleted":
        await kv.delete(NAME)
    else:
        cluster.partitions[cluster.partition_of(NAME.encode())].clock_ms += 10
    done, _ = await asyncio.wait([first, *others], timeout=10, return_when=asyncio.FIRST_COMPLETED)
    assert done == {first}
    for task in others:
        task.cancel()
    await asyncio.wait(others)


async def test_a_waiter_with_a_short_ttl_does_not_hide_the_queue(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    queue = LockQueue(kv, b"", NAME.encode())
    await kv.transaction(then=queue.renewal_writes(queue.new_entry_key(bytes([1]) * 16), 60))
    await kv.transaction(then=queue.renewal_writes(queue.new_entry_key(bytes([2]) * 16), 0.1))
    cluster.partitions[cluster.partition_of(NAME.encode())].clock_ms += 5000
    assert not (await kv.transaction(queue.compare_empty())).succeeded


async def test_a_leftover_marker_of_an_empty_queue_does_not_block_the_lock(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    queue = LockQueue(kv, b"", NAME.encode())
    entry_key = queue.new_entry_key(bytes(16))
    await kv.transaction(then=queue.renewal_writes(entry_key, 60))
    await kv.delete(entry_key)
    async with kv.lock(NAME):
        pass
    assert cluster.data == {}


async def test_a_waiter_that_is_given_the_lock_fences_the_former_holder(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster
) -> None:
    holder = kv.lock("{jobs}lock")
    await holder.acquire()
    for client in clients:
        fence, lock = holder.fence, client.lock("{jobs}lock", timeout_s=60)
        waiting = await queued(cluster, lock)
        await holder.release()
        await asyncio.wait_for(waiting, 10)
        with pytest.raises(Fenced):
            await kv.put("{jobs}report", "late", fence=fence)
        holder = lock
    await holder.release()


async def test_a_client_has_a_bounded_number_of_queue_entries_and_its_callers_keep_their_turn(
    kv: AsyncClient,
    clients: list[AsyncClient],
    cluster: FakeCluster,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lock_wait, "ENTRIES_PER_CLIENT_MAX", 16)
    (busy, late), turns, most = clients[:2], list[AsyncClient](), 0

    async def take_turn(client: AsyncClient) -> None:
        nonlocal most
        async with client.lock(NAME, timeout_s=60):
            turns.append(client)
            most = max(most, len(queue_entries(cluster)))

    async with kv.lock(NAME):
        tasks = [asyncio.create_task(take_turn(busy)) for _ in range(40)]
        await until(lambda: len(queue_entries(cluster)) == 16)
        with pytest.raises(LockTimeout):
            await busy.lock(NAME, timeout_s=0.2).acquire()
        tasks.append(asyncio.create_task(take_turn(late)))
        await until(lambda: len(queue_entries(cluster)) == 17)
    await asyncio.gather(*tasks)
    assert turns == [busy] * 40 + [late]
    assert most <= 17
    gc.collect()
    assert not busy._core.shared(EntrySlots)


async def test_waiters_in_a_long_queue_poll_less_often(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock_wait, "_QUEUED_PAUSE_S", 0.05)
    monkeypatch.setattr(lock_wait, "_SHORT_QUEUE", 1)
    pauses_s: list[float] = []
    wait = HandoverWatch.wait

    async def noted(watch: HandoverWatch, timeout_s: float) -> HandoverNotice | None:
        pauses_s.append(timeout_s)
        return await wait(watch, timeout_s)

    monkeypatch.setattr(HandoverWatch, "wait", noted)
    async with kv.lock(NAME):
        tasks = [asyncio.create_task(kv.lock(NAME, timeout_s=60).acquire()) for _ in range(30)]
        await until(lambda: sum(pause_s > 0.25 for pause_s in pauses_s) >= 25)
        assert max(pauses_s) <= 10 / 3, "queue entries are renewed in time"
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


async def test_a_lock_handed_over_while_the_machine_slept_is_renewed_first(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    """Its TTL began at an unknown time before the new holder learned of the handover."""
    slept_s = 0.0
    async with (
        AsyncClient(cluster.endpoints, boot_time=lambda: time.monotonic() + slept_s) as sleeper,
        AsyncExitStack() as stack,
    ):
        await stack.enter_async_context(kv.lock(NAME, ttl=30))
        lock = sleeper.lock(NAME, ttl=30, timeout_s=60)
        waiting = await queued(cluster, lock)
        slept_s = 20.0
        await stack.aclose()
        await asyncio.wait_for(waiting, 10)
        record = await kv.get_record(NAME)
        assert record is not None
        assert record.mod_revision > lock.token
        await lock.release()


async def test_a_lock_freed_by_a_plain_grpc_caller_goes_to_the_first_waiter(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster
) -> None:
    """Such a caller acquires with a put if absent, and releases with a delete."""
    await kv.put(NAME, "old", ttl=10, if_absent=True)
    waiting = [await queued(cluster, client.lock(NAME, timeout_s=60)) for client in clients[:2]]
    await kv.delete(NAME, if_value="old")
    done, _ = await asyncio.wait(waiting, timeout=10, return_when=asyncio.FIRST_COMPLETED)
    assert done == {waiting[0]}
    waiting[1].cancel()
    await asyncio.wait(waiting)


async def test_one_handover_in_four_frees_the_lock_for_callers_that_only_poll(
    kv: AsyncClient,
) -> None:
    queue, freed = LockQueue(kv, b"", NAME.encode()), []
    entry_key = queue.new_entry_key(bytes(16))
    for first in range(8):
        owner = bytes([first]) * 16
        await kv.put(NAME, owner, ttl=10)
        await kv.transaction(then=queue.renewal_writes(entry_key, 10))
        await queue.hand_over(owner, None)
        freed.append(await kv.get(NAME) is None)
        assert await kv.get(entry_key) == (b"10000 free" if freed[-1] else None)
    assert freed == [True, False, False, False] * 2


@pytest.mark.parametrize(
    ("prefix", "name"),
    [
        ("", "nightly"),
        ("", "{jobs}nightly"),
        ("", "jobs/{7}/nightly"),
        ("app/", "nightly"),
        ("{app}/", "nightly"),
        ("{app}/", "{jobs}nightly"),
    ],
)
async def test_queue_entries_share_the_partition_and_prefix_of_the_lock(
    kv: AsyncClient, prefix: str, name: str
) -> None:
    queue = LockQueue(kv, prefix.encode(), name.encode())
    assert queue.is_supported
    entry_key = prefix.encode() + queue.new_entry_key(bytes(16))
    assert routing_key(entry_key) == routing_key(queue.key)
    assert entry_key.startswith(queue.key + b"/queue/")


@pytest.mark.parametrize("name", ["a}b", "{}nightly", "a{b", "n" * 2100])
async def test_a_name_that_does_not_support_a_queue_can_still_be_locked(
    kv: AsyncClient, clients: list[AsyncClient], cluster: FakeCluster, name: str
) -> None:
    async with kv.lock(name):
        waiting = asyncio.create_task(clients[0].lock(name, timeout_s=60).acquire())
        await asyncio.sleep(0.05)
        assert set(cluster.data) == {name.encode()}
    await asyncio.wait_for(waiting, 10)
