"""Watches: which changes they deliver, and where they start."""

import asyncio
import gc
import weakref

import pytest

from kvstore import (
    AsyncClient,
    AsyncWatch,
    Change,
    ChangeKind,
    ClientClosed,
    Codec,
    HistoryGone,
    InvalidArgument,
    Unavailable,
)
from kvstore.client.watch.feed import FeedSubscription
from tests.client.fake_cluster import FakeCluster

PUT, DELETE, EXPIRY = ChangeKind.PUT, ChangeKind.DELETE, ChangeKind.EXPIRY


async def test_a_watch_delivers_the_changes_made_after_it_was_entered(kv: AsyncClient) -> None:
    await kv.put("user/1", "before")
    async with kv.watch(prefix="user/") as changes:
        revision = await kv.put("user/1", "Ada")
        await kv.put("other", "is not watched")
        await kv.delete("user/1")
        put, delete = await anext(changes), await anext(changes)
    assert (put.kind, put.key, put.value, put.revision) == (PUT, b"user/1", b"Ada", revision)
    assert (delete.kind, delete.key, delete.value) == (DELETE, b"user/1", None)


async def test_a_watch_without_a_with_block_starts_when_it_is_iterated(kv: AsyncClient) -> None:
    async def first() -> bytes:
        async for change in kv.watch("a"):
            return change.key
        raise AssertionError("it ended")

    waiting = asyncio.create_task(first())
    while not waiting.done():
        await kv.put("a", "again and again")
    assert waiting.result() == b"a"


async def test_a_cursor_resumes_after_the_last_delivered_change(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    keys = cluster.keys_of(2, 5)
    async with kv.watch() as changes:
        for key in keys:
            await kv.put(key, "x")
        assert [(await anext(changes)).key for _ in range(2)] == keys[:2]
        cursor = changes.cursor
    async with AsyncClient(cluster.endpoints) as other, other.watch(cursor=cursor) as rest:
        assert [(await anext(rest)).key for _ in range(3)] == keys[2:]


async def test_resuming_from_a_cursor_older_than_the_history_fails_at_once(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    async with kv.watch(prefix="a") as changes:
        cursor = changes.cursor
    await kv.put("a", "1")
    await kv.put("a", "2")
    cluster.partitions[cluster.partition_of(b"a")].since = 1
    with pytest.raises(HistoryGone, match="snapshot_and_watch"):
        async with kv.watch(cursor=cursor):
            pass


async def test_the_error_of_a_watch_gains_no_frames_from_further_calls(kv: AsyncClient) -> None:
    async with kv.watch(prefix="a") as changes:
        changes._run.inbox.problem = HistoryGone("the watch fell behind")
        depths = set()
        for _ in range(3):
            with pytest.raises(HistoryGone) as caught:
                await anext(changes)
            depths.add(len(caught.traceback))
    assert len(depths) == 1


async def test_a_watch_applies_the_codec_and_prefix_of_its_client(kv: AsyncClient) -> None:
    app = kv.prefixed("app/").with_codec(Codec.JSON)
    async with app.watch(prefix="user/") as changes:
        await kv.put("app/user/1", '{"name":"Ada"}')
        change = await anext(changes)
        assert (change.key, change.value) == (b"user/1", {"name": "Ada"})
        await kv.put("app/user/1", "no JSON")
        with pytest.raises(InvalidArgument, match="'user/1' was not stored by this codec"):
            await anext(changes)
        await kv.put("app/user/2", "2")
        assert (await anext(changes)).value == 2
        async with app.watch(cursor=changes.cursor), kv.watch(cursor=changes.cursor):
            pass
        with pytest.raises(InvalidArgument, match="keys outside the prefix b'app/user/x'"):
            kv.prefixed("app/user/x").watch(cursor=changes.cursor)


async def test_a_watch_supports_the_previous_and_keys_only_options(kv: AsyncClient) -> None:
    first = await kv.put("k", "one")
    async with (
        kv.watch("k", previous=True) as with_previous,
        kv.watch("k", keys_only=True) as without_values,
    ):
        await kv.put("k", "two")
        change = await anext(with_previous)
        assert change.previous is not None
        assert (change.previous.value, change.previous.mod_revision) == (b"one", first)
        assert (await anext(without_values)).value is None


async def test_a_watch_delivers_the_expiry_of_a_key(kv: AsyncClient, cluster: FakeCluster) -> None:
    async with kv.watch("k") as changes:
        await kv.put("k", "v", ttl=1)
        partition = cluster.partitions[cluster.partition_of(b"k")]
        partition.clock_ms += 5000
        partition.expire()
        assert [(await anext(changes)).kind for _ in range(2)] == [PUT, EXPIRY]


async def test_a_cancelled_wait_for_a_change_loses_none(kv: AsyncClient) -> None:
    async with kv.watch("k") as changes:
        for number in range(20):
            waiting = asyncio.create_task(anext(changes))
            writing = asyncio.create_task(kv.put("k", str(number)))
            await asyncio.sleep(0.0002 * number)
            given = waiting.result() if waiting.done() else None
            waiting.cancel()
            await writing
            change = given or await anext(changes)
            assert change.value == str(number).encode()


async def taken(changes: AsyncWatch, count: int) -> list[Change]:
    """Returns `count` changes, collected in batches with `take`."""
    found: list[Change] = []
    while len(found) < count:
        found += await changes.take(count - len(found))
    return found


async def test_take_returns_the_available_changes_or_none_at_its_timeout(kv: AsyncClient) -> None:
    async with kv.watch() as changes:
        assert await changes.take(wait_s=0.01) == []
        await kv.put("k", "v")
        assert len(await changes.take(wait_s=5)) == 1


async def test_a_closed_watch_ends_its_loops_and_keeps_its_cursor(kv: AsyncClient) -> None:
    changes = kv.watch("k")
    async with changes:
        waiting = asyncio.create_task(anext(changes, None))
        await asyncio.sleep(0)
        await changes.aclose()
        assert await waiting is None
        assert [change async for change in changes] == []
    await kv.put("k", "later")
    async with kv.watch(cursor=changes.cursor) as rest:
        assert (await anext(rest)).value == b"later"


async def test_progress_advances_past_other_keys_only_when_a_change_is_delivered(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    watched, other = cluster.keys_of(1, 2)
    async with kv.watch(watched) as changes:
        revision = await kv.put(other, "v")
        await kv.put(watched, "v")
        assert changes.progress[1] < revision
        await anext(changes)
        assert changes.progress[1] > revision


async def test_a_watch_that_has_not_started_has_no_cursor(kv: AsyncClient) -> None:
    with pytest.raises(InvalidArgument, match="inside of `async with`"):
        _ = kv.watch("k").cursor


async def test_closing_a_watch_before_its_task_has_run_ends_the_wait_for_its_start(
    kv: AsyncClient,
) -> None:
    watch = kv.watch(prefix="a")
    entering = asyncio.create_task(watch.__aenter__())
    closing = asyncio.create_task(watch.aclose())
    async with asyncio.timeout(5):
        await asyncio.gather(entering, closing)
    assert [change async for change in watch] == []


async def test_a_closed_client_ends_its_watches(cluster: FakeCluster) -> None:
    async with AsyncClient(cluster.endpoints) as kv:
        changes = kv.watch("k")
        await changes.__aenter__()
        waiting = asyncio.create_task(anext(changes))
        await asyncio.sleep(0)
    with pytest.raises(ClientClosed):
        await waiting
    with pytest.raises(ClientClosed):
        await anext(kv.watch("k"))


async def test_a_failed_watch_is_garbage_collected(cluster: FakeCluster) -> None:
    """The traceback of its error refers to the reader's frame, which refers to the watch."""

    async def read(kv: AsyncClient) -> weakref.ref[AsyncWatch[bytes]]:
        changes = kv.watch("k")
        with pytest.raises(ClientClosed):
            await anext(changes)
        return weakref.ref(changes)

    async with AsyncClient(cluster.endpoints) as kv:
        await kv.get("k")
    known = await read(kv)
    gc.collect()
    await asyncio.sleep(0)  # in Python 3.15, the finalizer still finds the run, and closes it
    gc.collect()
    assert known() is None


async def test_taking_from_a_closed_watch_lets_other_tasks_run(kv: AsyncClient) -> None:
    async with kv.watch() as changes:
        pass
    others = []
    asyncio.get_running_loop().call_soon(others.append, "ran")
    assert await changes.take() == []
    assert others


async def test_a_watch_that_times_out_while_the_history_starts_has_lost_nothing(
    kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def one_revision_behind(subscription: FeedSubscription, timeout_s: float) -> None:
        subscription.close()
        await asyncio.sleep(timeout_s + 0.05)
        raise HistoryGone("the history begins at the next revision")

    await kv.put("key", "value")
    monkeypatch.setattr(FeedSubscription, "wait_started", one_revision_behind)
    with pytest.raises(Unavailable):
        async with kv.watch("key", timeout_s=0.2):
            pass
