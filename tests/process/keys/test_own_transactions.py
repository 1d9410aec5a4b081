"""What a client sees of its own cross-partition transaction before all intents are resolved."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from kvstore import AsyncClient, Client, LocalCluster, Put, Receipt
from kvstore.client.txn.commit.two_phase import TwoPhaseCommit
from tests.client.cache.test_near_cache import cached

pytestmark = [pytest.mark.process, pytest.mark.timeout(120)]


async def two_keys(kv: AsyncClient, prefix: str) -> tuple[str, str]:
    """Returns a key of a partition that prepares, and a key of the primary partition."""
    keys = [f"{prefix}/{number}" for number in range(20)]
    partitions = {key: (await kv.locate(key)).partition for key in keys}
    return min(keys, key=partitions.__getitem__), max(keys, key=partitions.__getitem__)


def slow_down(patch: pytest.MonkeyPatch, between: Callable[[], Awaitable[object]]) -> None:
    """Makes transactions await `between` after they prepare, and delays resolving their intents."""
    decide, resolve_intents = TwoPhaseCommit._decide, TwoPhaseCommit._resolve_intents

    async def decide_later(*arguments: Any) -> None:
        await between()
        await decide(*arguments)

    async def late(*arguments: Any) -> None:
        await asyncio.sleep(0.05)
        await resolve_intents(*arguments)

    patch.setattr(TwoPhaseCommit, "_decide", decide_later)
    patch.setattr(TwoPhaseCommit, "_resolve_intents", late)


@pytest.mark.parametrize("near_cache_bytes", [0, 1 << 20])
@pytest.mark.parametrize("by_token", [False, True])
async def test_a_session_read_sees_the_sessions_transaction(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch, near_cache_bytes: int, by_token: bool
) -> None:
    async with (
        AsyncClient(cluster.endpoints, timeout_s=30, near_cache_bytes=near_cache_bytes) as reader,
        AsyncClient(cluster.endpoints, timeout_s=30) as other,
    ):
        keys = await two_keys(reader, f"own-transaction/{near_cache_bytes}/{by_token}")
        await reader.put(keys[0], "old")
        if near_cache_bytes:
            await cached(reader, keys[0])
        slow_down(monkeypatch, lambda: reader.read(keys[0]))
        await (other if by_token else reader).transaction(then=[Put(key, "new") for key in keys])
        if by_token:
            await reader.merge_token(other.token())
        assert await reader.get(keys[0], consistency="session") == b"new"


async def test_a_watch_whose_progress_reaches_the_receipts_has_delivered_all_writes(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with AsyncClient(cluster.endpoints, timeout_s=30) as kv:
        keys = await two_keys(kv, "own-transaction/progress")
        async with kv.watch(prefix="own-transaction/progress") as changes:
            receipts: list[Receipt] = []
            slow_down(monkeypatch, lambda: asyncio.sleep(0))
            await kv.transaction(then=[Put(key, "new") for key in keys], receipts=receipts)
            given: set[bytes] = set()
            while any(changes.progress[each.partition] < each.revision for each in receipts):
                given |= {change.key for change in await changes.take(1, wait_s=0.01)}
    assert len(receipts) == 2
    assert given == {key.encode() for key in keys}


def test_the_near_cache_of_the_blocking_client_sees_its_own_transaction(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(cluster.endpoints, timeout_s=30, near_cache_bytes=1 << 20) as kv:
        keys = [f"own-transaction/threads/{number}" for number in range(20)]
        keys.sort(key=lambda key: kv.locate(key).partition)
        kv.put(keys[0], "old")
        while (status := kv.near_cache_status()) and not status.hits:
            kv.get(keys[0], consistency="session")
        slow_down(monkeypatch, lambda: asyncio.to_thread(kv.read, keys[0]))
        kv.transaction(then=[Put(keys[0], "new"), Put(keys[-1], "new")])
        assert kv.get(keys[0], consistency="session") == b"new"
