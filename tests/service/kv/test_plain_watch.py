"""The plain call `Watch`, as other languages make it: with a grpcio client."""

import asyncio
from collections.abc import AsyncIterator
from random import Random
from typing import Any

import grpc
import grpc.aio
import pytest

from kvstore import AsyncClient
from kvstore.codec.tokens import WatchCursor, encode_watch_cursor
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.service.kv import plain_watch, watch_outages
from kvstore.server.service.kv.plain_watch import WatchCalls
from kvstore.server.service.kv.watch_quotas import UnreadMessages
from kvstore.server.service.rpc.handlers import KV, service_methods
from tests.client.fake_cluster import CLUSTER_ID, FakeCluster, running
from tests.net.http2.support import OPTIONS
from tests.service.local_server import LocalServer
from tests.support.waiting import until

PUT, DELETE = pb.KeyChange.KIND_PUT, pb.KeyChange.KIND_DELETE


class Node:
    """A client of a node's server that serves only `Watch`."""

    def __init__(self, kv: AsyncClient, calls: WatchCalls, channel: grpc.aio.Channel) -> None:
        self.kv = kv
        self.calls = calls
        self._watch = channel.unary_stream(
            "/kvstore.v1.KV/Watch",
            request_serializer=pb.WatchRequest.SerializeToString,
            response_deserializer=pb.WatchResponse.FromString,
        )

    async def watch(self, **fields: Any) -> Stream:
        """Opens a watch stream and reads its first response."""
        stream = Stream(self._watch(pb.WatchRequest(**fields)))
        await stream.read()
        return stream


class Stream:
    """A call, read one message at a time."""

    def __init__(self, call: Any) -> None:
        self.call = call
        self.cursor = ""
        self.is_loaded = False

    async def read(self) -> list[pb.KeyChange]:
        message = await self.call.read()
        assert isinstance(message, pb.WatchResponse)
        self.cursor, self.is_loaded = message.cursor, message.snapshot_complete
        return list(message.changes)

    async def changes(self, count: int) -> list[pb.KeyChange]:
        """Reads until at least `count` changes have arrived, and returns them."""
        found: list[pb.KeyChange] = []
        while len(found) < count:
            found += await self.read()
        return found

    async def end(self) -> tuple[grpc.StatusCode, str]:
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await asyncio.wait_for(self.changes(1 << 60), 20)
        return caught.value.code(), caught.value.details() or ""


@pytest.fixture
async def fake() -> AsyncIterator[FakeCluster]:
    async with running() as cluster:
        yield cluster


@pytest.fixture
async def node(fake: FakeCluster) -> AsyncIterator[Node]:
    async with AsyncClient(fake.endpoints, random=Random(1)) as kv:
        calls = WatchCalls(lambda: kv)
        # With a fixed window, gRPC buffers only a few MiB of a stream that is not being read.
        options = [*OPTIONS, ("grpc.http2.bdp_probe", 0)]
        async with (
            LocalServer(more=[service_methods(KV, calls)]) as door,
            grpc.aio.insecure_channel(door.address, options=options) as channel,
        ):
            yield Node(kv, calls, channel)


async def test_a_stream_delivers_every_change_after_its_first_response(node: Node) -> None:
    await node.kv.put("user/1", "before")
    stream = await node.watch(prefix=b"user/", previous=True)
    revision = await node.kv.put("user/1", "Ada")
    await node.kv.put("other", "is not watched")
    await node.kv.delete("user/1")
    put, delete = await stream.changes(2)
    assert (put.kind, put.key, put.value, put.revision) == (PUT, b"user/1", b"Ada", revision)
    assert put.previous.value == b"before"
    assert (delete.kind, delete.key, delete.value) == (DELETE, b"user/1", b"")


async def test_a_cursor_resumes_after_the_changes_that_came_with_it(node: Node) -> None:
    first = await node.watch()
    await node.kv.put("a", "1")
    await first.changes(1)
    first.call.cancel()
    await node.kv.put("b", "2")
    second = await node.watch(cursor=first.cursor)
    (change,) = await second.changes(1)
    assert change.key == b"b"


async def test_a_backlog_comes_in_messages_that_a_default_client_accepts(node: Node) -> None:
    cursor = (await node.watch(prefix=b"page/")).cursor
    await node.kv.put_many({f"page/{number}": bytes(100_000) for number in range(120)})
    stream, counts = await node.watch(cursor=cursor), []
    while sum(counts) < 120:
        counts.append(len(await stream.read()))
    assert 1 < max(counts) <= 11


async def test_a_snapshot_comes_before_the_changes(node: Node) -> None:
    for key in ("a", "b"):
        await node.kv.put(key, "old")
    stream = await node.watch(snapshot=True, keys_only=True)
    there = await stream.changes(2)
    assert [(each.key, each.is_snapshot) for each in there] == [(b"a", True), (b"b", True)]
    await node.kv.put("c", "new")
    (change,) = await stream.changes(1)
    assert (change.key, change.value, change.is_snapshot) == (b"c", b"", False)


@pytest.mark.parametrize("count", [0, 3, 100])
async def test_the_end_of_a_snapshot_is_marked_at_once_but_never_early(
    node: Node, monkeypatch: pytest.MonkeyPatch, count: int
) -> None:
    monkeypatch.setattr(plain_watch, "PROGRESS_S", 3600)
    monkeypatch.setattr(plain_watch, "SEND_TIMEOUT_S", 0.01)
    for number in range(count):
        await node.kv.put(str(number), bytes(100_000))
    stream, found = await node.watch(snapshot=True), 0
    if count == 100:  # the reader stalls
        await until(lambda: not node.calls._open)
    while not stream.is_loaded:
        found += len(await stream.read())
    assert found == count
    assert (await node.watch(cursor=stream.cursor, snapshot=True)).is_loaded


async def test_streams_end_and_are_refused_while_their_partitions_are_unreachable(
    node: Node, fake: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_outages, "CHECK_S", 0.01)
    node.calls._outages._failover_s = 0.5
    stream = await node.watch()
    for each in fake.nodes.values():
        await each.stop()
    for _ in range(2):
        code, why = await asyncio.wait_for(stream.end(), 30)
        assert code is grpc.StatusCode.UNAVAILABLE
        assert "cannot reach a watched partition" in why
        stream.call = node._watch(pb.WatchRequest(cursor=stream.cursor))
    stream.call.cancel()
    for each in fake.nodes.values():
        await each.start()
    await until(lambda: not node.calls._outages._groups)
    node.calls._outages._failover_s = 60
    await node.kv.put("missed", "")
    (change,) = await (await node.watch(cursor=stream.cursor)).changes(1)
    assert change.key == b"missed"


async def test_a_stream_that_lags_stays_open_while_its_partitions_respond(
    node: Node, fake: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watch_outages, "CHECK_S", 0.01)
    monkeypatch.setattr(watch_outages.WatchRun, "is_current", False)
    stream = await node.watch()
    before = fake.calls
    await until(lambda: fake.calls > before + 20)
    await node.kv.put("a", "")
    assert len(await stream.changes(1)) == 1


async def test_the_cursor_of_an_idle_key_advances_with_progress_notifications(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plain_watch, "PROGRESS_S", 0.01)
    monkeypatch.setattr("kvstore.client.watch.feed.WAIT_MS", 10)
    stream = await node.watch(key=b"{q}/quiet")
    before = stream.cursor
    await node.kv.put("{q}/another", "x")
    while stream.cursor == before:
        assert await stream.read() == []


async def test_an_idle_stream_sends_progress_notifications(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plain_watch, "PROGRESS_S", 0.01)
    stream = await node.watch()
    before = stream.cursor
    for _ in range(3):
        assert await asyncio.wait_for(stream.read(), 10) == []
    assert stream.cursor == before


async def test_a_cursor_that_is_ahead_of_the_cluster_is_out_of_range(node: Node) -> None:
    ahead = encode_watch_cursor(WatchCursor(CLUSTER_ID, b"", None, None, {0: 50}))
    code, details = await Stream(node._watch(pb.WatchRequest(cursor=ahead))).end()
    assert code is grpc.StatusCode.OUT_OF_RANGE
    assert "rolled back" in details


async def test_a_stalled_reader_holds_no_watch_and_misses_no_change(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plain_watch, "SEND_TIMEOUT_S", 0.01)
    stream = await node.watch()
    keys = [b"%03d" % number for number in range(100)]
    for key in keys:
        await node.kv.put(key, bytes(100_000))
    await until(lambda: not node.calls._open)
    found = await stream.changes(len(keys))
    assert sorted(change.key for change in found) == keys


async def test_unread_streams_are_ended_beyond_a_limit_and_resume_without_a_gap(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plain_watch, "SEND_TIMEOUT_S", 0.05)
    node.calls._unread = UnreadMessages(2 << 20)
    streams = [await node.watch() for _ in range(3)]
    keys = [b"%02d" % number for number in range(20)]
    for key in keys:
        await node.kv.put(key, bytes(1 << 20))
    await until(lambda: not node.calls._open)
    monkeypatch.setattr(plain_watch, "SEND_TIMEOUT_S", 60)
    ended = 0
    for stream in streams:
        found = []
        while len(found) < len(keys):
            try:
                found += [change.key for change in await stream.read()]
            except grpc.aio.AioRpcError as end:
                assert end.code() is grpc.StatusCode.RESOURCE_EXHAUSTED  # noqa: PT017
                ended += 1
                stream.call = (await node.watch(cursor=stream.cursor)).call
        assert sorted(found) == keys
        stream.call.cancel()
    assert ended >= 2


async def test_large_messages_wait_for_each_other_but_not_for_another_caller() -> None:
    unread, order = UnreadMessages(2 * 100), []

    async def send(caller):
        async with unread.sending(caller, 40):
            order.append(caller)
            await asyncio.sleep(0)

    await asyncio.gather(*[send("greedy") for _ in range(6)], send("modest"))
    assert order.index("modest") < 4
    assert order.count("greedy") == 6


async def test_a_stopping_node_tells_watchers_to_resume_at_another_node(node: Node) -> None:
    stream = await node.watch()
    await node.calls.stop()
    for each in (stream, Stream(node._watch(pb.WatchRequest()))):
        code, why = await each.end()
        assert code is grpc.StatusCode.UNAVAILABLE
        assert "resume at another node" in why


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({"cursor": "nonsense"}, "cursor"),
        ({"key": b"a", "prefix": b"b"}, "prefix"),
        ({"key": bytes(4097)}, "key has 4097 bytes; the limit is 1 to 4096"),
        ({"prefix": bytes(1 << 20)}, "prefix has 1048576 bytes; the limit is 4096"),
        ({"start": bytes(4098)}, "start has 4098 bytes; the limit is 4097"),
        ({"end": bytes(4098)}, "end has 4098 bytes; the limit is 4097"),
        ({"cursor": "A" * 70_000}, "the limit is 65536"),
        (
            {"cursor": encode_watch_cursor(WatchCursor("c", bytes(5000), None, None, {0: 1}))},
            "a key in the cursor has 5000 bytes",
        ),
        ({"start": b"b", "end": b"a"}, "no key can be watched"),
    ],
)
async def test_an_invalid_watch_request_is_refused(node: Node, fields: Any, why: str) -> None:
    code, details = await Stream(node._watch(pb.WatchRequest(**fields))).end()
    assert code is grpc.StatusCode.INVALID_ARGUMENT
    assert why in details
