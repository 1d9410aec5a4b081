"""When the client tries again: each backoff grows, has a cap, and starts anew after a success."""

import asyncio
from itertools import pairwise
from random import Random
from unittest.mock import Mock

import grpc
import pytest

from kvstore import AsyncClient
from kvstore.client.dispatch.outbox import QueueState
from kvstore.client.dispatch.responses import REDIRECTS_MAX
from kvstore.client.transport.map_refresh import INTERVAL_S_MIN, MapRefresher
from kvstore.client.transport.retry import BACKOFF_S_FIRST, BACKOFF_S_MAX, AttemptFailure
from kvstore.client.watch.poll import IMMEDIATE_RETRIES, PollTargets
from kvstore.errors import KVStoreError, Outcome
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.dialer import Dialer
from tests.client import fake_cluster as fake
from tests.client.fake_cluster import FakeCluster, dispatcher_of
from tests.support.virtual_time import run


class Longest(Random):
    """Draws the longest delay."""

    def uniform(self, _low: float, high: float) -> float:
        return high


# --- connections


class ScriptedDialer(Dialer):
    """Its backoff grows from 1 s to 8 s. An attempt takes `takes_s`, and fails unless `is_up`."""

    def __init__(self, takes_s: float = 0.0) -> None:
        times = {"connect_timeout_s": 60, "idle_s": 60, "ping_timeout_s": 60}
        super().__init__("127.0.0.1:1", backoff_s_min=1, backoff_s_max=8, **times)
        self.takes_s, self.is_up, self.attempts = takes_s, False, 0

    async def _connect(self, *_arguments):
        self.attempts += 1
        await asyncio.sleep(self.takes_s)
        if not self.is_up:
            raise ConnectionRefusedError
        return Mock(is_open=False)  # it breaks at once

    async def fail_and_wait(self, *, hint_after_s: float | None = None) -> float:
        """Makes an attempt, and returns for how long the dialer then refuses another."""
        before, waited_s = self.attempts, 0.0
        await self.connected(60)
        while self.is_down:
            assert not await self.connected(60)
            await asyncio.sleep(0.25)
            waited_s += 0.25
            if hint_after_s is not None and waited_s >= hint_after_s:
                self.shorten_backoff()
        assert self.attempts == before + 1
        return waited_s


def test_the_backoff_of_a_connection_doubles_up_to_its_cap_and_ends_with_a_success(monkeypatch):
    monkeypatch.setattr("kvstore.net.http2.dialer.ClientKeepAlive", Mock())

    async def waits():
        dialer = ScriptedDialer(takes_s=0.5)
        first = [await dialer.fail_and_wait() for _ in range(6)]
        dialer.is_up = True
        await dialer.connected(60)
        dialer.is_up = False
        return first, [await dialer.fail_and_wait() for _ in range(2)]

    assert run(waits()) == ([1, 2, 4, 8, 8, 8], [1, 2])


@pytest.mark.parametrize(
    ("takes_s", "hint_after_s", "expected"),
    [
        (0, 0.25, [1, 1, 1, 1]),  # hints never make the client dial without a pause
        (0, 3, [1, 2, 3, 3]),
        (3, 0.25, [1, 2, 3, 3]),  # nor spend most of its time in attempts that hang
        (30, 0.25, [1, 2, 4, 8]),  # and they never prolong a backoff
    ],
)
def test_a_hint_shortens_the_backoff_of_a_connection_within_bounds(takes_s, hint_after_s, expected):
    async def waits():
        dialer = ScriptedDialer(takes_s)
        found = [await dialer.fail_and_wait(hint_after_s=hint_after_s) for _ in range(4)]
        assert await dialer.fail_and_wait() == 8, "a hint is no success"
        return found

    assert run(waits()) == expected


async def test_a_hint_shortens_the_backoff_of_each_named_leader_and_of_no_other_node(
    kv: AsyncClient, cluster: FakeCluster, monkeypatch
):
    await kv.put("key", "value")
    dispatcher, shortened = dispatcher_of(kv), []
    for node in cluster.nodes.values():
        channel = dispatcher.connections.to(node.address)._direct.channel
        monkeypatch.setattr(channel, "shorten_backoff", lambda n=node: shortened.append(n.replica))
    dispatcher.learn_leaders({0: 1, 1: 99, 2: 3})
    assert shortened == [1, 3]


# --- queues


@pytest.fixture
def backoffs(monkeypatch) -> list[int]:
    """For each backoff of a queue, the number of failures so far. No backoff takes time."""
    found: list[int] = []

    def record(failures, _random):
        found.append(failures)
        return 0.0

    monkeypatch.setattr("kvstore.client.dispatch.dispatcher.backoff_s", record)
    return found


def fail_calls(cluster: FakeCluster, count: int, fault_of) -> None:
    """Fails the next `count` calls, whichever nodes get them."""
    left = iter(range(count - 1, -1, -1))

    async def answer(node, request, context):
        if not next(left):
            for each in cluster.nodes.values():
                each.always = None
        return await fault_of(node)(node, request, context)

    for node in cluster.nodes.values():
        node.always = answer


FAULTS = {
    "overloaded": lambda _: fake.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, Outcome.DEFINITE.value),
    "no room": lambda _: fake.every_section(kv_pb2.SECTION_STATUS_NO_ROOM),
    "redirected": lambda node: fake.every_section(
        kv_pb2.SECTION_STATUS_NOT_LEADER, leader=node.replica % 3 + 1
    ),
}


@pytest.mark.parametrize(
    ("fault", "at_once"),
    [("overloaded", 0), ("no room", REDIRECTS_MAX), ("redirected", REDIRECTS_MAX)],
)
async def test_a_queue_backs_off_after_its_immediate_retries_and_starts_anew_after_a_success(
    cluster: FakeCluster, backoffs, fault, at_once
):
    async with AsyncClient(cluster.endpoints, timeout_s=60) as kv:
        await kv.put("key", "value")
        for _ in range(2):
            backoffs.clear()
            fail_calls(cluster, 4, FAULTS[fault])
            await kv.put("key", "value")
            assert backoffs[: 4 - at_once] == list(range(at_once + 1, 5))


@pytest.mark.parametrize("interval_s", [0.0, 0.01])
async def test_a_background_write_does_not_cut_a_backoff_short(kv: AsyncClient, interval_s):
    await kv.put("key", "value")
    dispatcher = dispatcher_of(kv)
    queue = dispatcher.background_writes.queues[dispatcher.partition_of(b"key")]
    deadline_s = dispatcher.loop.time() + 3600
    writes = [dispatcher.write_in_background(0, b"key", b"", deadline_s, 0.0)]
    queue.record_failure(AttemptFailure("refused"))
    dispatcher.park(queue, 600)
    timer = queue._timer

    writes.append(dispatcher.write_in_background(0, b"key", b"", deadline_s, interval_s))
    assert (queue.state, queue._timer) == (QueueState.PARKED, timer)
    await kv.aclose()
    assert all(isinstance(each.exception(), KVStoreError) for each in writes)


# --- the cluster map and watches


def test_refreshes_of_the_map_back_off_up_to_a_cap_until_one_succeeds():
    outcomes = [False] * 8 + [True, False, False]

    async def pauses():
        connections, began_s = Mock(), []
        connections.health.timer_s = lambda usual_s: usual_s
        refresher = MapRefresher(connections, lambda: ["node:1"], Mock(), Longest())

        async def fetch(_address):
            began_s.append(asyncio.get_running_loop().time())
            return outcomes[len(began_s) - 1]

        refresher._fetch_from = fetch
        for _ in outcomes:
            await refresher.request()
        return [later - earlier for earlier, later in pairwise(began_s)]

    growing = [min(BACKOFF_S_MAX, INTERVAL_S_MIN + BACKOFF_S_FIRST * 2**n) for n in range(8)]
    assert run(pauses()) == pytest.approx([*growing, INTERVAL_S_MIN, growing[0]])


def test_a_watch_backs_off_after_its_immediate_retries_and_starts_anew_after_a_success():
    targets = PollTargets(Mock(), Longest(), lambda: 0.0)
    for _ in range(2):
        waits = []
        for _ in range(IMMEDIATE_RETRIES + 3):
            targets.record_failure([0], 1, "refused")
            waits.append(targets.assign([0])[1])
        assert waits == [0] * IMMEDIATE_RETRIES + [BACKOFF_S_FIRST * n for n in (1, 2, 4)]
        targets.record_success(0)
        assert targets.assign([0])[1] == 0
