"""Whatever waits ends when another task or thread closes it, and leaves nothing in the cluster."""

import asyncio
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from kvstore import AsyncClient, Client
from kvstore.errors import ClientClosed, InvalidArgument, LockTimeout
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import FakeCluster
from tests.client.lock.test_coordination import KEY, NAME, failing
from tests.support.waiting import until

PATIENCE_S = 30
LONG_S = 600


async def has_ended(task: asyncio.Future) -> object:
    return await asyncio.wait_for(task, PATIENCE_S)


def wait_until(holds: Callable[[], object]) -> None:
    end_s = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < end_s
        time.sleep(0.01)


@pytest.mark.parametrize("iterator", [aiter, lambda campaign: campaign], ids=["loop", "anext"])
async def test_a_closed_campaign_leaves_the_queue(
    kv: AsyncClient, cluster: FakeCluster, iterator: Callable
) -> None:
    async with kv.lock(NAME):
        campaign = kv.campaign(NAME, "standby", ttl=LONG_S)
        waiting = asyncio.ensure_future(anext(iterator(campaign), None))
        await until(lambda: len(cluster.data) > 1)
        await asyncio.gather(campaign.aclose(), campaign.aclose())
        assert not any(b"standby" in value for value in cluster.data.values())
        assert await has_ended(waiting) is None
    assert await kv.lock(NAME).holder() is None


async def test_a_campaign_can_be_closed_in_an_outage(kv: AsyncClient, cluster: FakeCluster) -> None:
    with failing(cluster):
        campaign = kv.campaign(NAME, "standby")
        waiting = asyncio.ensure_future(anext(campaign, None))
        await asyncio.sleep(0.1)
        await campaign.aclose()
        assert await has_ended(waiting) is None


async def test_release_ends_the_wait_for_a_lock(kv: AsyncClient, cluster: FakeCluster) -> None:
    lock = kv.lock(NAME, ttl=LONG_S, timeout_s=LONG_S)
    async with kv.lock(NAME):
        waiting = asyncio.ensure_future(lock.acquire())
        await until(lambda: len(cluster.data) > 1)
        await lock.release()
        with pytest.raises(LockTimeout, match="`release` has ended the wait"):
            await has_ended(waiting)
    assert await lock.holder() is None
    async with lock:
        lock.check()


async def test_a_closed_observer_of_an_election_ends(kv: AsyncClient) -> None:
    holders = kv.lock(NAME).watch_holder()
    assert await anext(holders) is None
    waiting = asyncio.ensure_future(anext(holders, "ended"))
    await asyncio.sleep(0)
    await holders.aclose()
    assert await has_ended(waiting) == "ended"


async def test_a_registration_that_is_ended_while_it_begins_is_not_renewed(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    await kv.get(KEY)
    registration = kv.register(KEY, "here", ttl=LONG_S)
    entering = asyncio.ensure_future(registration.__aenter__())
    await asyncio.sleep(0)
    await registration.__aexit__()
    with pytest.raises(InvalidArgument, match="ended while it began"):
        await has_ended(entering)
    assert cluster.data == {}


async def test_a_mapping_that_is_left_while_it_loads_ends_the_wait(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    with failing(cluster):
        mapping = kv.live(prefix="flags/", timeout_s=LONG_S)
        entering = asyncio.ensure_future(mapping.__aenter__())
        await asyncio.sleep(0.1)
        await mapping.__aexit__()
        with pytest.raises(InvalidArgument, match="not loaded"):
            await has_ended(entering)


async def wait_for_change(kv: AsyncClient) -> None:
    async with kv.live(prefix="flags/") as flags:
        await flags.wait_for_change()


async def observe(kv: AsyncClient) -> None:
    async for _holder in kv.lock(NAME).watch_holder():
        pass


@pytest.mark.parametrize(
    "wait",
    [
        wait_for_change,
        observe,
        lambda kv: anext(kv.watch(prefix="flags/"), None),
        lambda kv: kv.wait_for(KEY, timeout_s=LONG_S),
    ],
    ids=["live", "watch_holder", "watch", "wait_for"],
)
async def test_closing_the_client_ends_every_wait(kv: AsyncClient, wait: Callable) -> None:
    waiting = asyncio.ensure_future(wait(kv))
    await asyncio.sleep(0.2)
    await kv.aclose()
    with pytest.raises(ClientClosed):
        await has_ended(waiting)


@pytest.mark.parametrize("iterator", [iter, lambda campaign: campaign], ids=["loop", "next"])
def test_another_thread_can_close_a_waiting_campaign(
    background: BackgroundCluster, iterator: Callable
) -> None:
    with ThreadPoolExecutor() as threads, Client(background.cluster.endpoints) as kv:
        with kv.lock(NAME, ttl=LONG_S):
            campaign = kv.campaign(NAME, "standby", ttl=LONG_S)
            waiting = threads.submit(next, iterator(campaign), None)
            wait_until(lambda: len(background.cluster.data) > 1)
            campaign.close()
            assert waiting.result(PATIENCE_S) is None
        assert kv.lock(NAME).holder() is None


def test_another_thread_can_end_the_wait_for_a_lock(background: BackgroundCluster) -> None:
    with ThreadPoolExecutor() as threads, Client(background.cluster.endpoints) as kv:
        with kv.lock(NAME, ttl=LONG_S):
            lock = kv.lock(NAME, timeout_s=LONG_S)
            waiting = threads.submit(lock.acquire)
            wait_until(lambda: len(background.cluster.data) > 1)
            lock.release()
            assert isinstance(waiting.exception(PATIENCE_S), LockTimeout)
        assert lock.holder() is None


def test_another_thread_can_close_an_observer(background: BackgroundCluster) -> None:
    with ThreadPoolExecutor() as threads, Client(background.cluster.endpoints) as kv:
        holders = kv.lock(NAME).watch_holder()
        assert next(holders) is None
        waiting = threads.submit(list, holders)
        with suppress(TimeoutError):
            waiting.result(0.1)
        holders.close()
        assert waiting.result(PATIENCE_S) == []


def test_another_thread_can_close_a_scan_in_an_outage(background: BackgroundCluster) -> None:
    cluster = background.cluster
    with ThreadPoolExecutor() as threads, Client(cluster.endpoints) as kv, failing(cluster):
        scan = kv.scan(prefix="user/", timeout_s=LONG_S)
        waiting = threads.submit(next, scan, None)
        with suppress(TimeoutError):
            waiting.result(0.1)
        scan.close()
        assert waiting.result(PATIENCE_S) is None
