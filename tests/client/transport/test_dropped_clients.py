"""A client that its program drops without closing it gives up its connections."""

import asyncio
import gc
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress

import pytest

from kvstore import AsyncClient, LocalCluster, Stale

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(not os.path.isdir("/proc/self/fd"), reason="needs Linux"),
]

TIMEOUT_S = 3
"""The timer of the last call holds a client for this long."""


@pytest.fixture(scope="module")
def endpoints() -> Iterator[str]:
    with LocalCluster(nodes=1, partitions=4) as cluster:
        yield cluster.endpoints


def sockets() -> set[str]:
    found = set()
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):
            found.add(os.readlink(f"/proc/self/fd/{name}"))
    return {each for each in found if each.startswith("socket:")}


async def put(kv: AsyncClient) -> None:
    await kv.put("key", "value")


async def watch(kv: AsyncClient) -> None:
    async with kv.watch(prefix="key"):
        pass


async def lock(kv: AsyncClient) -> None:
    async with kv.lock("lock"):
        pass


async def transact(kv: AsyncClient) -> None:
    async with kv.begin() as txn:
        for key in "abcdef":
            txn.put(key, "value")


async def read_through_the_near_cache(kv: AsyncClient) -> None:
    while kv.near_cache_status().hits == 0:
        await kv.get("key", consistency=Stale(5.0))
        await asyncio.sleep(0.01)


@pytest.mark.parametrize("use", [put, watch, lock, transact, read_through_the_near_cache])
async def test_a_dropped_client_closes_its_sockets(
    endpoints: str, use: Callable[[AsyncClient], Awaitable[None]]
) -> None:
    before = sockets()
    kv = AsyncClient(endpoints, timeout_s=TIMEOUT_S, near_cache_bytes=1 << 16)
    await use(kv)
    assert sockets() - before
    del kv
    async with asyncio.timeout(60):
        while sockets() - before:
            gc.collect()
            await asyncio.sleep(0.2)
