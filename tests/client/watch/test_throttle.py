"""A client follows the longer wait that a node with very many watchers suggests."""

import asyncio
from random import Random
from typing import Any

import pytest

from kvstore import AsyncClient
from kvstore.client.watch.feed import WAIT_MS
from kvstore.client.watch.feeds import ClientFeeds
from kvstore.client.watch.poll import SUGGESTED_MS_MAX, TIMEOUT_MARGIN_S, PollThrottle
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from tests.client.fake_cluster import FakeCluster, FakeNode, dispatcher_of
from tests.client.fake_events import honest_events
from tests.client.watch.test_feed import long_polls, values
from tests.support.waiting import until

SUGGESTED_MS = 30_000


def suggested(seed: int, wait_ms: int = SUGGESTED_MS) -> PollThrottle:
    throttle = PollThrottle(Random(seed))
    throttle.record_suggestion(wait_ms)
    return throttle


def test_without_a_suggestion_nothing_is_delayed() -> None:
    throttle = suggested(1, 0)
    throttle.pause([0], now_s=1.0)
    assert throttle.ready([0, 1], now_s=1.0) == ([0, 1], 0.0)
    assert throttle.timeout_s(WAIT_MS, is_throttled=False) == WAIT_MS / 1000 + TIMEOUT_MARGIN_S


def test_clients_wait_for_different_times_within_one_timeout() -> None:
    throttles = [suggested(seed) for seed in range(100)]
    waits_ms = {throttle.wait_ms(WAIT_MS) for throttle in throttles}
    (timeout_s,) = {throttle.timeout_s(WAIT_MS, is_throttled=True) for throttle in throttles}
    assert len(waits_ms) > 90
    assert SUGGESTED_MS / 2 < min(waits_ms) < max(waits_ms) <= SUGGESTED_MS < timeout_s * 900
    assert suggested(1, 1 << 31).wait_ms(WAIT_MS) <= SUGGESTED_MS_MAX


def test_after_a_failure_clients_return_over_a_quarter_of_the_suggested_wait() -> None:
    seconds = set()
    for seed in range(100):
        throttle = suggested(seed)
        throttle.pause([0], now_s=0.0)
        ready, left_s = throttle.ready([0, 1], now_s=0.0)
        assert ready == [1]
        throttle.pause([1], now_s=0.0)
        assert throttle.ready([0, 1], now_s=0.0) == ([], left_s)
        assert throttle.ready([0, 1], now_s=left_s) == ([0, 1], 0.0)
        seconds.add(int(left_s))
    assert seconds == set(range(8))


async def crowded_events(
    node: FakeNode, request: pb.EventsRequest, context: Any
) -> pb.EventsResponse:
    response = await honest_events(node, request, context)
    response.suggested_wait_ms = SUGGESTED_MS
    return response


@pytest.fixture
def key(cluster: FakeCluster) -> bytes:
    """A key of partition 0, in a cluster whose nodes all suggest a long wait."""
    for node in cluster.nodes.values():
        node.on_events = crowded_events
    return cluster.keys_of(0, 1)[0]


async def test_a_watch_waits_as_suggested_and_gets_events_at_once(
    kv: AsyncClient, cluster: FakeCluster, key: bytes
) -> None:
    async with kv.watch(key) as changes:
        await until(lambda: bool(long_polls(cluster)))
        await kv.put(key, "v")
        assert await values(changes, 1) == [b"v"]
    assert min(each.wait_ms for each in long_polls(cluster)) > SUGGESTED_MS / 2


async def test_a_subscriber_that_needs_progress_restores_the_usual_wait(
    kv: AsyncClient, cluster: FakeCluster, key: bytes
) -> None:
    async with kv.watch(key):
        await until(lambda: bool(long_polls(cluster)))
        feed = kv._core.shared(ClientFeeds).feed()
        following = feed.subscribe([(key, key + b"\0")], {0: 0}, lambda _: True, lambda _: None)
        await until(lambda: long_polls(cluster)[-1].wait_ms == WAIT_MS)
        following.close()


async def test_a_failed_poll_pauses_without_asking_for_the_map_until_a_new_watch_begins(
    kv: AsyncClient, cluster: FakeCluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.client.watch.poll._PAUSE_SHARE", 1e6)
    leader, refreshes = cluster.leader_of(key), []

    async def fail(node: FakeNode, request: pb.EventsRequest, context: Any) -> pb.EventsResponse:
        if request.wait_ms:
            raise RuntimeError("the node fails")
        return await crowded_events(node, request, context)

    leader.on_events = fail
    await kv.get(key)
    with monkeypatch.context() as patch:
        patch.setattr(dispatcher_of(kv).refresher, "request", lambda *how: refreshes.append(how))
        changes = await kv.watch(key).__aenter__()
        await until(lambda: "the node fails" in kv._core.shared(ClientFeeds).feed().problem)
        await asyncio.sleep(0.05)
    assert (len(long_polls(cluster)), refreshes) == (1, [])
    leader.on_events = crowded_events
    async with changes, kv.watch(key):
        await kv.put(key, "v")
        assert await values(changes, 1) == [b"v"]


async def test_new_watches_that_keep_restarting_the_poll_do_not_starve_it_of_progress(
    kv: AsyncClient, cluster: FakeCluster, key: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{__name__}.SUGGESTED_MS", 50)
    monkeypatch.setattr(PollThrottle, "wait_ms", lambda *_: 60_000)
    async with kv.watch(key):
        await until(lambda: bool(long_polls(cluster)))
        await asyncio.sleep(0.1)  # the suggested wait, and the error of a coarse clock
        async with kv.watch(cluster.keys_of(0, 2)[1]):
            await until(lambda: long_polls(cluster)[-1].wait_ms == WAIT_MS)
