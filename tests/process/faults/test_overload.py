"""Real nodes that are short of CPU keep serving a burst of listings, and recover from it."""

import asyncio
import random
import time
from contextlib import AsyncExitStack, suppress

import pytest

from kvstore import AsyncClient, KVStoreError, LocalCluster
from kvstore.client.admin.health import summarize_health
from tests.support.slow_cpu import all_throttled
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


async def listing(kv, **options):
    return [row async for row in kv.scan(prefix="row/", **options)]


@pytest.mark.parametrize("clients", [32, pytest.param(300, marks=pytest.mark.chaos)])
async def test_listings_succeed_in_a_burst_and_the_status_names_the_overload(tmp_path, clients):
    done_s, calls = [], set()

    async def list_once(kv):
        with suppress(KVStoreError):
            await kv.count(prefix="many/")  # costs the nodes far more than the client
            done_s.append(time.monotonic())

    async def offer(pool):
        while True:
            for _ in range(10):
                calls.add(call := asyncio.create_task(list_once(random.choice(pool))))
                call.add_done_callback(calls.discard)
            await asyncio.sleep(0.02)

    async def says(kv, words):
        with suppress(KVStoreError):
            return words in summarize_health(await kv.status()).sentence
        return False

    async with AsyncExitStack() as stack:
        nodes = stack.enter_context(LocalCluster(data_dir=tmp_path / "data"))
        pool = [
            await stack.enter_async_context(AsyncClient(nodes.endpoints)) for _ in range(clients)
        ]
        await pool[0].put_many({f"row/{number}": "x" for number in range(10)}, timeout_s=60)
        await pool[0].put_many({f"many/{number}": "" for number in range(3000)}, timeout_s=60)
        for kv in pool:
            await listing(kv, consistent=True, timeout_s=60)  # connects to all nodes
        with all_throttled(nodes, 0.1):
            burst = asyncio.create_task(offer(pool))
            stack.callback(burst.cancel)
            await until(lambda: says(pool[0], "overloaded"), within_s=120, every_s=1)
            await asyncio.sleep(5)  # a timeout, so that the calls from before the burst have ended
            done_s.clear()
            await until(lambda: len(done_s) >= 50, within_s=120)
            burst.cancel()
            await asyncio.gather(*calls)
        await until(lambda: says(pool[0], "All is well"), within_s=120, every_s=1)
        assert len(await listing(pool[0], timeout_s=60)) == 10
