"""A watch, a wait or a near cache notices a rollback or a replaced cluster, and does not hang."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from copy import deepcopy
from random import Random
from typing import Any

import grpc
import pytest

from kvstore import AsyncClient, ClusterReplaced, HistoryGone, InvalidArgument, Stale
from kvstore.client.dispatch import routing
from kvstore.client.transport.node_health import NodeHealth
from kvstore.client.watch import inbox
from kvstore.client.watch import initial_scan as snapshot
from kvstore.cluster.errors import WATCHES_DISABLED
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from tests.client.cache.test_near_cache import cached
from tests.client.fake_cluster import FakeCluster, FakeNode, abort
from tests.client.watch.test_feed import long_polls
from tests.support.waiting import until

KEY = b"{user}/ada"
pytestmark = pytest.mark.timeout(60)


class VolumeSnapshot:
    """A snapshot of the cluster's volumes."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster
        self._partitions = deepcopy(cluster.partitions)

    def restore(self) -> None:
        self._cluster.partitions[:] = self._partitions


async def write(kv: AsyncClient, count: int) -> None:
    for number in range(count):
        await kv.put(KEY, f"rolled back {number}")


@pytest.mark.parametrize("beside_another", [False, True])
async def test_a_cursor_from_rolled_back_history_is_rejected(
    kv: AsyncClient, cluster: FakeCluster, beside_another: bool
) -> None:
    copy = VolumeSnapshot(cluster)
    async with kv.watch(KEY) as changes:
        await write(kv, 1)
        await anext(changes)
        cursor = changes.cursor
    copy.restore()
    async with AsyncExitStack() as stack:
        if beside_another:
            await stack.enter_async_context(kv.watch())
        with pytest.raises(HistoryGone, match=r"at revision 0, .* has reached 1: .* rolled back"):
            await stack.enter_async_context(kv.watch(cursor=cursor))


async def test_an_open_watch_ends_at_a_rollback(kv: AsyncClient, cluster: FakeCluster) -> None:
    copy = VolumeSnapshot(cluster)
    async with kv.watch(KEY) as changes:
        await write(kv, 1)
        await anext(changes)
        copy.restore()
        with pytest.raises(HistoryGone, match="rolled back"):
            await anext(changes)


async def test_a_watch_that_paused_during_a_rollback_ends_beside_newer_ones(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    copy = VolumeSnapshot(cluster)
    async with kv.watch(KEY) as paused:
        await kv.put(KEY, bytes(inbox.BYTES_MAX))
        await paused.wait(None)
        copy.restore()
        async with kv.watch(KEY):
            await anext(paused)
            with pytest.raises(HistoryGone, match="rolled back"):
                await asyncio.wait_for(anext(paused), 20)


async def test_a_snapshot_does_not_continue_after_a_rollback(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "LEG_S", 0.0)
    keys = [b"{user}/%d" % number for number in range(5)]
    for key in keys:
        await kv.put(key, bytes(inbox.BYTES_MAX))
    copy = VolumeSnapshot(cluster)
    await write(kv, 1)
    async with kv.snapshot_and_watch(prefix="{user}/") as changes:
        await changes.wait(None)
        copy.restore()
        with pytest.raises(HistoryGone, match="rolled back"):
            _ = [await anext(changes) for _ in keys]


async def test_a_near_cache_drops_values_that_were_rolled_back(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    copy = VolumeSnapshot(cluster)
    await write(kv, 5)
    async with AsyncClient(cluster.endpoints, near_cache_bytes=1 << 20) as near:
        await cached(near, KEY, Stale(3600))
        copy.restore()
        await kv.put(KEY, "new")
        while await near.get(KEY, consistency=Stale(3600)) != b"new":
            await asyncio.sleep(0.001)


async def test_a_session_token_from_rolled_back_history_is_rejected(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    copy = VolumeSnapshot(cluster)
    await write(kv, 5)
    copy.restore()
    async with AsyncClient(cluster.endpoints) as other:
        with pytest.raises(InvalidArgument, match="the data were rolled back"):
            await other.merge_token(kv.token())


async def test_wait_for_sees_a_write_after_a_rollback(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    copy = VolumeSnapshot(cluster)
    await write(kv, 5)
    waiting = asyncio.create_task(kv.wait_for("{user}/bob", timeout_s=30))
    await until(lambda: bool(long_polls(cluster)))
    copy.restore()
    await kv.put("{user}/bob", "new")
    assert await waiting is not None


async def test_a_waiter_gets_a_lock_whose_holder_was_rolled_back(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    copy = VolumeSnapshot(cluster)
    await write(kv, 5)
    await kv.put("{user}lock", "holder", ttl=3600)
    lock = kv.lock("{user}lock", timeout_s=30)
    waiting = asyncio.create_task(lock.acquire())
    await until(lambda: bool(long_polls(cluster)))
    copy.restore()
    await waiting
    await lock.release()


async def watching(kv: AsyncClient) -> None:
    async with kv.watch(KEY) as changes:
        await anext(changes)


async def waiting_for(kv: AsyncClient) -> None:
    await kv.wait_for(KEY, "gone", timeout_s=3600)


async def locking(kv: AsyncClient) -> None:
    await kv.lock(KEY, ttl=0.3, timeout_s=3600).acquire()


def replace(cluster: FakeCluster) -> None:
    """Makes the nodes act as those of another cluster from now on."""
    cluster.cluster_id = "another"
    for node in cluster.nodes.values():
        node.always = abort(grpc.StatusCode.FAILED_PRECONDITION, "definite")


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(routing, "REPLACED_S", 0.0)
    monkeypatch.setattr("kvstore.client.watch.feed.WAIT_MS", 10)
    monkeypatch.setattr("kvstore.client.lock.renewals._RELEASE_S_MAX", 0.01)


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("wait", [watching, waiting_for, locking])
async def test_waiting_ends_when_another_cluster_takes_the_addresses(
    kv: AsyncClient, cluster: FakeCluster, wait: Callable[[AsyncClient], Awaitable[None]]
) -> None:
    await kv.put(KEY, "holder", ttl=3600)
    waiting = asyncio.ensure_future(wait(kv))
    await until(lambda: bool(long_polls(cluster)))
    replace(cluster)
    with pytest.raises(ClusterReplaced, match="another has replaced cluster fake-cluster"):
        await asyncio.wait_for(waiting, 20)


@pytest.mark.usefixtures("impatient")
async def test_a_snapshot_ends_when_another_cluster_takes_the_addresses(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(snapshot, "LEG_S", 0.0)
    for number in range(5):
        await kv.put(f"{{user}}/{number}", bytes(inbox.BYTES_MAX))
    async with kv.snapshot_and_watch(prefix="{user}/", timeout_s=2) as changes:
        await changes.wait(None)
        replace(cluster)
        with pytest.raises(ClusterReplaced):
            _ = [change async for change in changes]


async def refuse(node: FakeNode, request: pb.EventsRequest, context: Any) -> pb.EventsResponse:
    await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{WATCHES_DISABLED}; history-s is 0")
    raise AssertionError


@pytest.mark.usefixtures("impatient")
async def test_a_watch_ends_when_the_last_replica_stops_keeping_changes(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    *others, last = cluster.nodes.values()
    async with kv.watch(KEY) as changes:
        for node in others:
            node.on_events = refuse
        await write(kv, 1)
        await anext(changes)
        last.on_events = refuse
        with pytest.raises(HistoryGone, match="history-s is 0"):
            await anext(changes)


def test_one_foreign_node_does_not_replace_a_cluster() -> None:
    cluster, now_s = FakeCluster(), 0.0
    own = cluster.map_message()
    cluster.cluster_id = "another"
    foreign = cluster.map_message()
    for node in cluster.nodes.values():
        node._port_reservation.close()
    known = routing.Routing(Random(1), lambda: now_s, NodeHealth(float, lambda _address: False))
    for message in (own, foreign, own, foreign):
        known.adopt_map(message)
        known.require_own_cluster()
        now_s += routing.REPLACED_S
    known.adopt_map(foreign)
    with pytest.raises(ClusterReplaced):
        known.require_own_cluster()
