"""The near cache: which reads it serves, and that none is staler than its level allows."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import pytest

from kvstore import AsyncClient, Client, Codec, Consistency, Stale
from kvstore.client.cache import near_cache, near_stream
from kvstore.client.cache.near_stream import InvalidationStream
from kvstore.client.consistency import Level
from kvstore.client.watch.feed import WAIT_MS
from kvstore.errors import ClientClosed, InvalidArgument
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import Context, FakeCluster, FakeNode, cut_off, honest_events
from tests.support.waiting import until

SESSION = Consistency.SESSION


class Clock:
    """A clock for a client, which a test can advance."""

    def __init__(self) -> None:
        self.ahead_s = 0.0

    def __call__(self) -> float:
        return asyncio.get_running_loop().time() + self.ahead_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
async def near(cluster: FakeCluster, clock: Clock) -> AsyncIterator[AsyncClient]:
    """A client with a near cache."""
    async with opened(cluster, clock) as client:
        yield client


@asynccontextmanager
async def opened(
    cluster: FakeCluster, clock: Clock, size_bytes: int = 1 << 20
) -> AsyncIterator[AsyncClient]:
    endpoints = cluster.endpoints
    async with AsyncClient(
        endpoints, random=Random(2), boot_time=clock, near_cache_bytes=size_bytes
    ) as client:
        yield client


def hits(kv: AsyncClient) -> int:
    status = kv.near_cache_status()
    assert status is not None
    return status.hits


def stream_of(kv: AsyncClient) -> InvalidationStream:
    own = kv._near_cache
    assert own is not None
    return own.stream


async def is_hit(kv: AsyncClient, key: bytes | str, level: Level = SESSION) -> bool:
    """Reads `key` and returns whether the cache served the read."""
    before = hits(kv)
    await kv.get(key, consistency=level)
    return hits(kv) > before


async def cached(kv: AsyncClient, key: bytes | str, level: Level = SESSION) -> None:
    """Reads `key` until the cache serves it."""
    async with asyncio.timeout(10):
        while not await is_hit(kv, key, level):
            await asyncio.sleep(0.001)


async def test_a_cached_key_is_read_without_a_call_to_a_node(
    near: AsyncClient, cluster: FakeCluster
) -> None:
    await near.put("key", "value")
    await cached(near, "key")
    calls = cluster.calls
    assert await near.get("key", consistency="session") == b"value"
    assert await near.get(b"key", consistency="session") == b"value"
    record = await near.get_record("key", consistency="session")
    assert record is not None
    assert (record.value, record.version) == (b"value", 1)
    assert await near.get_many(["key"], consistency="session") == {b"key": b"value"}
    assert cluster.calls == calls


async def test_a_client_sees_its_own_writes_at_once(near: AsyncClient) -> None:
    for number in range(200):
        await near.put("key", str(number))
        for _ in range(3):
            assert await near.get("key", consistency="session") == str(number).encode()
    await near.delete("key")
    assert await near.get("key", consistency="session") is None


async def test_writes_of_other_clients_invalidate_cached_keys(
    near: AsyncClient, kv: AsyncClient
) -> None:
    await cached(near, "key")
    assert await near.get("key", consistency="session") is None, "a missing key is cached, too"
    for value in (b"1", b"2", None):
        await (kv.delete("key") if value is None else kv.put("key", value))
        async with asyncio.timeout(near_cache.STREAM_SILENCE_S_MAX / 2):
            while await near.get("key", consistency="session") != value:
                await asyncio.sleep(0)


async def test_a_cached_session_read_is_never_older_than_a_merged_token(
    near: AsyncClient, kv: AsyncClient
) -> None:
    for number in range(50):
        await cached(near, "key")
        await kv.put("key", str(number))
        await near.merge_token(kv.token())
        assert await near.get("key", consistency="session") == str(number).encode()


async def test_linearizable_reads_and_receipts_come_from_nodes(
    near: AsyncClient, cluster: FakeCluster
) -> None:
    await cached(near, "key")
    calls = cluster.calls
    await near.get("key")
    await near.get("key", consistency="linearizable")
    await near.read("key")
    await near.get_many(["key"], consistency="session", receipts=[])
    assert cluster.calls == calls + 4


async def test_a_cache_hit_has_a_receipt_and_advances_the_seen_index(
    near: AsyncClient, kv: AsyncClient, cluster: FakeCluster
) -> None:
    one, other = cluster.keys_of(1, 2)
    revision = await kv.put(one, "1")
    await cached(near, one, Stale(5.0))
    calls = cluster.calls
    answer = await near.read(one, consistency="session")
    assert answer.value == b"1"
    receipt = answer.receipt
    assert (receipt.node, receipt.partition, receipt.level) == ("", 1, "session")
    assert (receipt.revision, receipt.index) == (revision, revision + 1)
    stale = (await near.read(one, consistency=Stale(5.0))).receipt
    assert stale.level == "stale"
    assert stale.age_s is not None
    assert 0 < stale.age_s < 5
    assert cluster.calls == calls
    await cached(near, other)
    stream = stream_of(near)
    revision = await kv.put(other, "2")
    await until(lambda: stream.partitions[1].revision == revision)
    assert (await near.read(one, consistency="session")).receipt.revision == revision
    assert near.index_of(one) == revision + 1


async def test_a_stale_read_hits_the_cache_only_within_its_staleness_bound(
    near: AsyncClient, cluster: FakeCluster, clock: Clock
) -> None:
    for node in cluster.nodes.values():
        node.stale_age_ms = 400
    one, other = cluster.keys_of(1, 2)
    await cached(near, one, Stale(5.0))
    await cached(near, other)
    assert await is_hit(near, other, Stale(5.0)), "a read of one key serves the whole partition"
    clock.ahead_s += 4.0
    assert await is_hit(near, other, Stale(5.0))
    assert not await is_hit(near, other, Stale(4.1)), "its receipt said 0.4 s"
    assert await is_hit(near, other, Stale(4.1)), "the previous read refreshed the entry"
    clock.ahead_s += 4.7
    assert not await is_hit(near, one, Stale(5.0))


async def test_a_read_result_that_a_change_overtakes_is_not_cached(
    near: AsyncClient, kv: AsyncClient, cluster: FakeCluster
) -> None:
    await cached(near, "key")
    has_read, may_answer = asyncio.Event(), asyncio.Event()

    async def late(node: FakeNode, request: pb.BatchRequest, _: Context) -> pb.BatchResponse:
        response = node.honest(request)
        has_read.set()
        await may_answer.wait()
        return response

    for node in cluster.nodes.values():
        node.faults.append(late)
    reading = asyncio.create_task(near.read("key"))
    await has_read.wait()
    for node in cluster.nodes.values():
        node.faults.clear()
    revision = await kv.put("key", "new")
    partition = cluster.partition_of(b"key")
    stream = stream_of(near)
    await until(lambda: stream.partitions[partition].revision == revision)
    may_answer.set()
    assert (await reading).value is None, "the read preceded the write"
    assert not await is_hit(near, "key")
    assert await near.get("key", consistency="session") == b"new"


async def test_a_read_result_older_than_the_remembered_changes_is_not_cached(
    near: AsyncClient, kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(near_stream, "CHANGES_MAX", 4)
    stream = stream_of(near)
    await cached(near, "key")
    answer = await near.read("key")
    await kv.put("key", "new")
    for number in range(40):
        await kv.put(f"key {number}", "x")
    await until(lambda: hash(b"key") not in stream._changed | stream._changed_before)
    dispatcher = near._core.dispatcher
    assert dispatcher is not None
    assert len(stream._changed) + len(stream._changed_before) <= 10
    assert near._near_cache is not None
    near._near_cache.store(dispatcher, b"key", (None, answer.receipt), 0.0)
    assert not await is_hit(near, "key")


async def test_keys_with_a_ttl_are_not_cached(near: AsyncClient, cluster: FakeCluster) -> None:
    await cached(near, "key")
    revision = await near.put("key", "value", ttl=60)
    partition = cluster.partition_of(b"key")
    await until(lambda: stream_of(near).partitions[partition].revision == revision)
    for _ in range(5):
        assert not await is_hit(near, "key")


async def test_the_result_of_a_ttl_query_is_not_cached_as_the_value(
    near: AsyncClient, cluster: FakeCluster
) -> None:
    await cached(near, "key")
    revision = await near.put("key", "value")
    partition = cluster.partition_of(b"key")
    await until(lambda: stream_of(near).partitions[partition].revision == revision)
    assert await near.ttl("key") is None
    assert await near.get("key", consistency="session") == b"value"


async def test_prefixed_and_codec_clients_share_the_cache_of_their_parent(
    near: AsyncClient,
) -> None:
    await near.put("app/key", '{"a":1}')
    view = near.prefixed("app/").with_codec(Codec.JSON)
    await cached(near, "app/key")
    before = hits(near)
    assert await view.get("key", consistency="session") == {"a": 1}
    assert await view.get("none", consistency="session") is None
    assert hits(near) == before + 1


async def hanging_events(
    node: FakeNode, request: pb.EventsRequest, _: Context
) -> pb.EventsResponse:
    """An Events handler that hangs and reports no changes."""
    await node.release.wait()
    return pb.EventsResponse()


@pytest.mark.parametrize("level", [SESSION, Stale(1.0)])
async def test_a_newer_read_of_a_partition_bypasses_entries_while_the_stream_lags(
    near: AsyncClient, kv: AsyncClient, cluster: FakeCluster, clock: Clock, level: Level
) -> None:
    one, other = cluster.keys_of(1, 2)
    await cached(near, other)
    await cached(near, one, level)
    leader = cluster.leader_of(one)
    last = await kv.put(other, "value") + 1

    async def silent_behind_last(
        node: FakeNode, request: pb.EventsRequest, context: Context
    ) -> pb.EventsResponse:
        answer = hanging_events if last in request.after_revisions else honest_events
        return await answer(node, request, context)

    leader.on_events = silent_behind_last
    assert await kv.put(other, "the last change that the stream tells") == last
    await until(lambda: last in leader.events_requests[-1].after_revisions)
    await kv.put(one, "new")
    clock.ahead_s += 1.1
    await near.read(other)
    assert await near.get(one, consistency=level) == b"new"


async def test_the_stream_catches_up_quickly_after_writes_to_uncached_keys(
    near: AsyncClient, cluster: FakeCluster
) -> None:
    one, other = cluster.keys_of(1, 2)
    await cached(near, one)
    questions = cluster.leader_of(one).events_requests
    assert {each.ranges[0].start for each in questions} == {one}
    index = await near.put(other, "x") + 1
    async with asyncio.timeout(WAIT_MS / 1000 / 2):
        while stream_of(near).partitions[1].index < index:
            await near.get(one, consistency="session")
            await near.put(other, "x")


async def test_the_cache_serves_nothing_while_the_stream_is_interrupted(
    near: AsyncClient, cluster: FakeCluster
) -> None:
    await cached(near, "key")
    for node in cluster.nodes.values():
        node.on_events = hanging_events
    await cut_off(near, cluster.leader_of(b"key"))
    await until(lambda: not is_live(near, cluster.partition_of(b"key")))
    assert not await is_hit(near, "key")


def is_live(kv: AsyncClient, partition: int) -> bool:
    return stream_of(kv).partitions[partition].last_update_s > 0


async def test_the_cache_serves_nothing_after_the_stream_was_silent_for_too_long(
    near: AsyncClient, clock: Clock
) -> None:
    await cached(near, "key")
    clock.ahead_s += near_cache.STREAM_SILENCE_S_MAX + 0.001  # a coarse clock may not have moved
    assert not await is_hit(near, "key")


async def test_the_cache_starts_over_after_a_gap_in_the_history(
    near: AsyncClient, kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.put("key", "1")
    await cached(near, "key")
    partition = cluster.partitions[cluster.partition_of(b"key")]
    partition.since = None
    await kv.put("key", "2")
    status = near.near_cache_status
    await until(lambda: "keeps no history" in getattr(status(), "problem", ""))
    assert not await is_hit(near, "key")
    assert await near.get("key", consistency="session") == b"2"
    partition.since = partition.revision
    await cached(near, "key")
    assert await near.get("key", consistency="session") == b"2"


async def test_the_cache_status_reports_a_cluster_without_history(
    near: AsyncClient, cluster: FakeCluster
) -> None:
    for partition in cluster.partitions:
        partition.since = None

    def problem() -> str:
        status = near.near_cache_status()
        return "" if status is None else status.problem

    assert problem() == "nothing was read yet"
    assert not await is_hit(near, "key")
    await until(lambda: "keeps no history" in problem())
    assert not await is_hit(near, "key")


async def test_a_loop_of_cache_hits_yields_to_the_event_loop(near: AsyncClient) -> None:
    await cached(near, "key")
    had_their_turn = asyncio.Event()
    asyncio.get_running_loop().call_soon(had_their_turn.set)
    before = hits(near)
    while not had_their_turn.is_set():
        await near.get("key", consistency="session")
        assert hits(near) <= before + near_cache.HITS_IN_A_ROW_MAX + 1


async def test_the_cache_stays_within_its_size_limit(cluster: FakeCluster, clock: Clock) -> None:
    async with opened(cluster, clock, 100_000) as kv:
        await cached(kv, "key")
        for number in range(300):
            await kv.put(f"key {number}", "x" * 1000)
        await kv.get_many([f"key {number}" for number in range(300)], consistency="session")
        status = kv.near_cache_status()
    assert status is not None
    assert 0 < status.size_bytes <= 100_000
    assert 0 < status.keys < 70


def test_the_sync_client_reads_from_the_near_cache(background: BackgroundCluster) -> None:
    with Client(background.cluster.endpoints, near_cache_bytes=1 << 20) as kv:
        status = kv.near_cache_status
        for number in range(100):
            kv.put("key", str(number))
            assert kv.get("key", consistency="session") == str(number).encode()
        while (now := status()) is not None and now.hits < 100:
            assert kv.get("key", consistency="session") == b"99"
            assert kv.with_codec(Codec.JSON).get("key", consistency="session") == 99
            assert kv.get("none", consistency="session") is None
    with pytest.raises(ClientClosed):
        kv.get("key", consistency="session")


async def test_a_closed_client_serves_no_cached_reads(near: AsyncClient) -> None:
    await cached(near, "key")
    await near.aclose()
    with pytest.raises(ClientClosed):
        await near.get("key", consistency="session")


@pytest.mark.parametrize("size_bytes", [-1, 1.5, "64MB", True, 1 << 60])
async def test_an_invalid_cache_size_is_rejected(cluster: FakeCluster, size_bytes: object) -> None:
    with pytest.raises(InvalidArgument, match="near_cache_bytes"):
        AsyncClient(cluster.endpoints, near_cache_bytes=size_bytes)  # type: ignore[arg-type]


async def test_the_near_cache_is_off_by_default(kv: AsyncClient) -> None:
    assert kv.near_cache_status() is None


async def test_a_change_advances_the_session_once_a_watch_has_delivered_it(
    near: AsyncClient, kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await kv.put("a", "old")
    await cached(near, "a")
    monkeypatch.setattr(stream_of(near)._subscription.subscriber, "deliver", lambda _news: True)  # type: ignore[union-attr]
    async with near.watch("a") as changes:
        await kv.put("a", "new")
        await changes.wait(10)
        assert await is_hit(near, "a"), "an undelivered change does not count"
        assert (await anext(changes)).value == b"new"
        assert await near.get("a", consistency=SESSION) == b"new"
        assert await is_hit(near, "a")
