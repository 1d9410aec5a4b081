"""A cancel scope of anyio ends its own block and no more, at whichever step it cancels a call."""

import asyncio
import itertools
from contextlib import aclosing
from typing import Any

import anyio
import pytest

from kvstore import AsyncClient, LocalCluster

pytestmark = pytest.mark.process

KEYS = [f"scopes/{number}" for number in range(8)]


async def count_all(txn: Any) -> None:
    for key in KEYS:
        txn.increment(key)


async def read_range(txn: Any) -> None:
    txn.put("scopes/count", str(await txn.count(prefix="scopes/")))


async def take_lock(kv: AsyncClient) -> None:
    async with kv.lock("scopes-lock", ttl=1):
        pass


async def register_and_lead(kv: AsyncClient) -> None:
    campaign = kv.campaign("scopes-leader", "me", ttl=1)
    async with kv.register("scopes-service", "here"), aclosing(campaign) as terms:
        await anext(terms)


async def read_snapshot(kv: AsyncClient) -> None:
    async with kv.snapshot() as snapshot:
        await snapshot.get_many(KEYS)


async def refill_and_delete(kv: AsyncClient) -> None:
    await kv.put_many(dict.fromkeys(KEYS, "1"))
    await kv.delete_range(prefix="scopes/")


CALLS = {
    "run": lambda kv: kv.run(count_all),
    "run over a range": lambda kv: kv.run(read_range),
    "get_many": lambda kv: kv.get_many(KEYS),
    "count": lambda kv: kv.count(prefix="scopes/"),
    "delete_range": refill_and_delete,
    "status": lambda kv: kv.status(),
    "lock": take_lock,
    "register and campaign": register_and_lead,
    "snapshot": read_snapshot,
}


@pytest.mark.parametrize("name", CALLS)
async def test_a_cancel_scope_catches_its_cancellation(cluster: LocalCluster, name: str) -> None:
    async def completes_within(delay_s: float) -> bool:
        with anyio.move_on_after(delay_s):
            await CALLS[name](kv)
            return True
        return False

    async with AsyncClient(cluster.endpoints, timeout_s=30) as kv:
        await CALLS[name](kv)
        completed = 0
        for step in itertools.count():
            task = asyncio.create_task(completes_within(0.0002 * 1.03**step))
            await asyncio.wait([task])
            assert not task.cancelled()
            completed += task.result()
            if completed == 10:
                break
