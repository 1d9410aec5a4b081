"""`snapshot_and_watch`: all existing keys, and then every change, without a gap."""

import asyncio
import gc
from collections.abc import Callable
from typing import Any

import pytest

from kvstore import AsyncClient, AsyncWatch, Change, ChangeKind, HistoryGone, Unavailable
from kvstore.client.watch import initial_scan as snapshot
from kvstore.codec.scan import Page
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from tests.client.fake_cluster import FakeCluster, FakeNode
from tests.client.fake_events import events_response, honest_events


class Mirror(dict[bytes, bytes | None]):
    """A copy of the data, built by applying all changes."""

    def __init__(self) -> None:
        super().__init__()
        self.revisions: dict[bytes, int] = {}

    def apply(self, change: Change) -> None:
        # The changes of a key arrive once and in order.
        assert change.revision > self.revisions.get(change.key, 0)
        self.revisions[change.key] = change.revision
        if change.kind is ChangeKind.PUT:
            self[change.key] = change.value
        else:
            del self[change.key]


async def follow(changes: AsyncWatch, mirror: Mirror, until: Callable[[], bool]) -> None:
    async with asyncio.timeout(20):
        while not until():
            for change in await changes.take(1, wait_s=0.01):
                mirror.apply(change)


@pytest.fixture(params=["small", "large"])
def size(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Whether the snapshot fits in one page per partition. If not, it takes many legs."""
    if request.param == "large":
        monkeypatch.setattr(snapshot, "SMALL_BYTES", 1)
        monkeypatch.setattr(snapshot, "LEG_S", 0.0)
    return str(request.param)


async def test_snapshot_and_watch_returns_all_keys_in_order_and_then_the_changes(
    kv: AsyncClient, size: str
) -> None:
    entries = {b"%03d" % number: b"v%d" % number for number in range(50)}
    revisions = await kv.put_many(entries)
    await kv.put("other", "v")
    async with kv.snapshot_and_watch(end="1") as changes:
        first = [await anext(changes) for _ in range(50)]
        await kv.delete("000")
        assert [(each.key, each.value) for each in first] == list(entries.items())
        assert [each.revision for each in first] == list(revisions.values())
        assert all(each.is_snapshot and each.kind is ChangeKind.PUT for each in first)
        delete = await anext(changes)
        assert (delete.key, delete.kind, delete.is_snapshot) == (b"000", ChangeKind.DELETE, False)


async def test_a_mirror_converges_despite_writes_during_the_snapshot(
    kv: AsyncClient, cluster: FakeCluster, size: str
) -> None:
    keys = [b"%03d" % number for number in range(30)]
    await kv.put_many(dict.fromkeys(keys, b"0"))

    async def write() -> None:
        for turn in range(150):
            key = keys[turn * 7 % 30]
            await (kv.delete(key) if turn % 5 == 4 else kv.put(key, str(turn)))

    mirror = Mirror()
    async with kv.snapshot_and_watch() as changes:
        writing = asyncio.create_task(write())
        await follow(changes, mirror, lambda: writing.done() and mirror == cluster.data)


async def test_a_watch_resumes_from_a_cursor_taken_in_the_middle_of_the_snapshot(
    kv: AsyncClient, cluster: FakeCluster, size: str
) -> None:
    keys = [b"%03d" % number for number in range(100)]
    await kv.put_many(dict.fromkeys(keys, b"0"))
    mirror = Mirror()
    async with kv.snapshot_and_watch() as changes:
        await follow(changes, mirror, lambda: len(mirror) == 50)
        cursor = changes.cursor
    await kv.put_many({b"010": b"given already", b"080": b"not yet"})
    await kv.delete("020")
    async with kv.watch(cursor=cursor) as changes:
        await follow(changes, mirror, lambda: mirror == cluster.data)


async def test_a_resumed_snapshot_can_be_interrupted_again_before_its_next_key(
    kv: AsyncClient,
) -> None:
    """Changes of keys already delivered come first; the cursor records which keys are missing."""
    await kv.put_many({"a": "1", "b": "1", "c": "1"})
    async with kv.snapshot_and_watch() as changes:
        assert (await anext(changes)).key == b"a"
    await kv.put("a", "2")
    async with kv.watch(cursor=changes.cursor) as changes:
        assert (await anext(changes)).value == b"2"
    async with kv.watch(cursor=changes.cursor) as changes, asyncio.timeout(20):
        rest = [await anext(changes), await anext(changes)]
    assert [each.key for each in rest] == [b"b", b"c"]


async def test_resuming_a_snapshot_too_late_raises_history_gone_and_logs_nothing(
    kv: AsyncClient, cluster: FakeCluster, caplog: pytest.LogCaptureFixture
) -> None:
    await kv.put_many({"a": "1", "b": "1"})
    async with kv.snapshot_and_watch() as changes:
        await anext(changes)
    for number in range(3):
        await kv.put("a", str(number))
    for partition in cluster.partitions:
        partition.since = partition.revision
    with pytest.raises(HistoryGone):
        async with kv.watch(cursor=changes.cursor) as changes:
            await anext(changes)
    gc.collect()
    assert "never retrieved" not in caplog.text


async def test_the_snapshot_continues_after_its_views_expire(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "SMALL_BYTES", 1)
    monkeypatch.setattr(snapshot, "PAUSE_S", 0.0)
    cluster.page_keys_max = 3
    keys = [b"%03d" % number for number in range(100)]
    await kv.put_many(dict.fromkeys(keys, b"0"))
    mirror = Mirror()
    async with kv.snapshot_and_watch() as changes:
        for count in (20, 60):
            await follow(changes, mirror, lambda: len(mirror) >= count)  # noqa: B023
            for partition in cluster.partitions:
                partition.views.clear()
        await kv.put("000", "later")
        await follow(changes, mirror, lambda: mirror == cluster.data)


async def test_a_snapshot_of_one_key_asks_its_partition_only(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    for partition in cluster.partitions:
        if partition is not cluster.partitions[cluster.partition_of(b"k")]:
            partition.leader = 0  # no leader
    async with kv.snapshot_and_watch("k") as changes:
        assert await changes.take(wait_s=0.01) == []
        await kv.put("k", "v")
        assert (await anext(changes)).value == b"v"


async def test_a_keys_only_snapshot_has_no_values(kv: AsyncClient, size: str) -> None:
    await kv.put("k", "v")
    async with kv.snapshot_and_watch(keys_only=True) as changes:
        change = await anext(changes)
        assert (change.key, change.value, change.is_snapshot) == (b"k", None, True)


async def test_a_snapshot_of_an_unreachable_cluster_raises_unavailable(
    cluster: FakeCluster,
) -> None:
    for node in cluster.nodes.values():
        await node.stop()
    async with AsyncClient(cluster.endpoints, timeout_s=0.2) as kv:
        with pytest.raises(Unavailable):
            await anext(kv.snapshot_and_watch())


async def test_a_snapshot_misses_no_write_if_history_starts_only_at_its_first_poll(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    """A write happens between the poll and the start of the history."""
    await kv.put("a", "1")

    async def begin(node: FakeNode, request: pb.EventsRequest, context: Any) -> pb.EventsResponse:
        answer = events_response(node, request)
        for number in request.partition_ids:
            partition = cluster.partitions[number]
            if partition.since is None:
                partition._store(b"a", b"2", 0)
                partition.since = partition.revision
        return answer if not request.wait_ms else await honest_events(node, request, context)

    for partition in cluster.partitions:
        partition.since = None
    for node in cluster.nodes.values():
        node.on_events = begin
    mirror = Mirror()
    async with kv.snapshot_and_watch("a") as changes:
        await follow(changes, mirror, lambda: mirror == {b"a": b"2"})
        await kv.put("a", "3")
        await follow(changes, mirror, lambda: mirror == {b"a": b"3"})


async def test_the_first_pages_are_not_all_collected_if_the_values_are_large() -> None:
    asked = [asyncio.get_running_loop().create_future() for _ in range(16)]
    for page in asked[-3:]:
        page.set_result(Page([b"key"], [bytes(snapshot.SMALL_BYTES)], more=False))
    assert await snapshot._pages_if_small(asked) is None
    assert all(page.cancelled() for page in asked[:-3])
