"""Slow `Watch` streams share a bounded read-ahead, and still get every change once."""

import asyncio
from random import Random

import pytest

from kvstore import AsyncClient
from kvstore.client.watch.watch import run_of
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.service.kv import plain_watch, watch_read_ahead
from kvstore.server.service.kv.plain_watch import WatchCalls
from kvstore.server.service.kv.quotas import SMALL_BYTES
from tests.client.fake_cluster import running
from tests.support.waiting import until

MIB = 1 << 20
KEYS = [b"%02d" % number for number in range(12)]


class Watcher:
    """The caller of a stream, which accepts messages only while `reads` is set."""

    def __init__(self, calls, name, **request):
        self.name = name
        self.messages = 0
        self.keys = []
        self.reads = asyncio.Event()
        self.reads.set()
        self.task = asyncio.create_task(calls.watch(pb.WatchRequest(**request), self))

    def peer(self):
        return self.name

    def time_remaining(self):
        return None

    async def write(self, message):
        self.messages += 1
        self.keys += [change.key for change in message.changes]
        await self.reads.wait()


class Node:
    """Serves `Watch` with 1 MiB for the read-ahead of streams without a turn."""

    def __init__(self, kv):
        self.kv = kv
        self.calls = WatchCalls(lambda: kv, unread_bytes=2 * MIB, read_ahead_bytes=2 * MIB)
        self.watchers = []

    async def watch(self, name, *, reads=True, **request):
        watcher = Watcher(self.calls, name, **request)
        self.watchers.append(watcher)
        await until(lambda: watcher.messages)
        if not reads:
            watcher.reads.clear()
        return watcher

    async def put_all(self, size):
        for key in KEYS:
            await self.kv.put(key, bytes(size))

    def read_ahead_bytes(self):
        return sum(run_of(watch).inbox.size_bytes for watch in self.calls._open)

    def charged_bytes(self):
        quota = self.calls._read_ahead
        return quota.others.bytes + quota.turns.budget.bytes

    async def read_everything(self):
        for watcher in self.watchers:
            watcher.reads.set()
        await until(lambda: all(len(each.keys) >= len(KEYS) for each in self.watchers))
        assert [sorted(each.keys) for each in self.watchers] == [KEYS] * len(self.watchers)
        await until(lambda: self.charged_bytes() == 0)

    async def hang_up(self):
        for watcher in self.watchers:
            watcher.task.cancel()
        await asyncio.wait([watcher.task for watcher in self.watchers])


@pytest.fixture
async def node(monkeypatch):
    monkeypatch.setattr(plain_watch, "SEND_TIMEOUT_S", 600)  # slow, but not stalled
    async with running() as cluster, AsyncClient(cluster.endpoints, random=Random(1)) as kv:
        node = Node(kv)
        yield node
        await node.hang_up()


async def test_slow_streams_stay_within_the_quota_and_miss_no_change(node):
    for number in range(20):
        await node.watch(f"slow {number}", reads=False)
    small = await node.watch("fast", keys_only=True)
    await node.put_all(200_000)
    await until(lambda: len(small.keys) == len(KEYS))
    await until(lambda: any(watch.is_closed for watch in node.calls._open))
    await until(lambda: node.read_ahead_bytes() <= MIB + 20 * SMALL_BYTES)
    assert node.charged_bytes() <= 2 * MIB
    await node.read_everything()


async def test_changes_larger_than_the_whole_quota_reach_every_stream(node, monkeypatch):
    monkeypatch.setattr(watch_read_ahead, "TURN_S", 0)
    node.calls = WatchCalls(lambda: node.kv, unread_bytes=2, read_ahead_bytes=2)
    for _ in range(3):
        await node.watch("slow", reads=False)
    await node.put_all(MIB)
    await node.read_everything()


async def test_existing_keys_arrive_once_although_the_read_ahead_is_dropped(node, monkeypatch):
    monkeypatch.setattr(watch_read_ahead, "TURN_S", 0)
    node.calls = WatchCalls(lambda: node.kv, unread_bytes=2, read_ahead_bytes=2)
    await node.put_all(300_000)
    node.watchers = [Watcher(node.calls, "slow", snapshot=True) for _ in range(3)]
    await node.read_everything()


async def test_streams_that_keep_up_are_not_charged_for_the_changes_that_they_share(node):
    for _ in range(20):
        await node.watch("fast")
    watches = list(node.calls._open)
    await node.put_all(200_000)
    await node.read_everything()
    assert list(node.calls._open) == watches


async def test_callers_that_hang_up_release_the_quota(node):
    for number in range(4):
        await node.watch(f"slow {number}", reads=False)
    await node.put_all(30_000)
    await until(node.charged_bytes)
    await node.hang_up()
    assert (node.charged_bytes(), node.calls._open) == (0, {})
