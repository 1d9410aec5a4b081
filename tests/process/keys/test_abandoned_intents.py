"""What other clients see when a client dies during a cross-partition transaction."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from kvstore import AsyncClient, LocalCluster, Stale
from kvstore.client.txn.commit import two_phase
from kvstore.client.txn.commit.two_phase import TwoPhaseCommit
from kvstore.codec.backup import decode_rows
from kvstore.codec.record import record_value

pytestmark = pytest.mark.process

KEYS = [f"held/{number}" for number in range(12)]
"""These keys span many partitions."""
RESOLVE_TIMEOUT_S = 10.0


@pytest.fixture
async def kv(cluster: LocalCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(cluster.endpoints, timeout_s=20) as client:
        await client.put_many(dict.fromkeys(KEYS, "old"))
        yield client


async def _write_all(client: AsyncClient) -> None:
    async def work(txn: Any) -> None:
        for key in KEYS:
            txn.put(key, "new")

    await client.run(work)


async def _dies_after_the_decision(client: AsyncClient, patch: pytest.MonkeyPatch) -> None:
    """Commits a transaction, but resolves no intents outside its primary partition."""

    async def nothing(*_: Any) -> None:
        pass

    with patch.context() as while_it_lives:
        while_it_lives.setattr(TwoPhaseCommit, "_resolve_intents", nothing)
        await _write_all(client)


async def _dies_before_the_decision(client: AsyncClient, patch: pytest.MonkeyPatch) -> None:
    """Abandons a prepared transaction, which leaves intents in all partitions but the primary."""
    prepared = asyncio.Event()

    async def nothing(*_: Any) -> None:
        prepared.set()

    with patch.context() as while_it_lives:
        while_it_lives.setattr(TwoPhaseCommit, "_decide", nothing)
        task = asyncio.create_task(_write_all(client))
        await prepared.wait()
        task.cancel()
        await asyncio.wait([task])


@pytest.mark.parametrize("how", ["get", "session", "stale", "scan", "consistent", "count", "token"])
async def test_a_committed_transaction_is_seen_by_all_reads(
    kv: AsyncClient, cluster: LocalCluster, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    await _dies_after_the_decision(kv, monkeypatch)
    found: list[bytes] = []
    if how in ("get", "session"):
        level: Any = "linearizable" if how == "get" else "session"
        found = list((await kv.get_many(KEYS, consistency=level)).values())
    elif how == "stale":
        await asyncio.sleep(0.3)
        found = list((await kv.get_many(KEYS, consistency=Stale(0.2))).values())
    elif how == "token":
        async with AsyncClient(cluster.endpoints, timeout_s=20) as other:
            await other.merge_token(kv.token())
            found = list((await other.get_many(KEYS, consistency="session")).values())
    elif how == "count":
        await kv.run(_delete)
        assert await kv.count(prefix="held/") == 0
        return
    else:
        scan = kv.scan(prefix="held/", consistent=how == "consistent")
        found = [value async for _key, value in scan]
    assert found == [b"new"] * len(KEYS)


async def _delete(txn: Any) -> None:
    for key in KEYS:
        txn.delete(key)


async def test_a_backup_includes_committed_writes_with_unresolved_intents(
    kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await _dies_after_the_decision(kv, monkeypatch)
    found: dict[bytes, bytes] = {}
    for partition in range(len((await kv.cluster_map()).partitions)):
        async for event in kv.backup(partition):
            if isinstance(event, bytes):
                keys, records = decode_rows(event)
                rows = zip(keys, map(record_value, records), strict=True)
                found |= {key: value for key, value in rows if key.startswith(b"held/")}
    assert found == {key.encode(): b"new" for key in KEYS}


async def test_an_undecided_transaction_is_invisible_and_is_soon_aborted(
    kv: AsyncClient, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(two_phase, "TIMEOUT_MS_MAX", 700)
    await _dies_before_the_decision(kv, monkeypatch)
    assert list((await kv.get_many(KEYS)).values()) == [b"old"] * len(KEYS)
    assert [value async for _key, value in kv.scan(prefix="held/")] == [b"old"] * len(KEYS)
    async with asyncio.timeout(RESOLVE_TIMEOUT_S):
        await kv.put_many(dict.fromkeys(KEYS, "mine"))
    assert list((await kv.get_many(KEYS)).values()) == [b"mine"] * len(KEYS)
    async with asyncio.timeout(RESOLVE_TIMEOUT_S):
        while any(node.open_transactions for node in (await kv.status()).nodes):
            await asyncio.sleep(0.05)


async def test_a_committed_transaction_stays_atomic_when_a_node_dies(
    kv: AsyncClient, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await _dies_after_the_decision(kv, monkeypatch)
    cluster.kill("n1")
    try:
        found = await kv.get_many(KEYS, timeout_s=30)
        assert list(found.values()) == [b"new"] * len(KEYS)
    finally:
        cluster.start("n1")
