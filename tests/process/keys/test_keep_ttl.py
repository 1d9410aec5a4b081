"""`keep_ttl`, and the TTLs and revisions that a transaction reads."""

import pytest

from kvstore import AsyncClient, Client, Increment, LocalCluster, Put, TransactionConflict

pytestmark = [pytest.mark.process, pytest.mark.timeout(120)]
HOUR = 3600


async def expiry_of(kv: AsyncClient, key: str) -> int:
    return (await kv.read(key)).record.expiry_ms


async def test_with_keep_ttl_only_a_new_key_gets_the_ttl(cluster: LocalCluster) -> None:
    async with AsyncClient(cluster.endpoints, timeout_s=30) as kv:
        keys = [f"keep-ttl/{number}" for number in range(8)]
        for key in keys:
            assert await kv.increment(key, ttl=HOUR, keep_ttl=True) == 1
        expiries = [await expiry_of(kv, key) for key in keys]
        assert all(expiries)
        await kv.put(keys[0], "5", keep_ttl=True)
        assert await kv.increment(keys[0], ttl=9 * HOUR, keep_ttl=True) == 6
        await kv.transaction(then=[Increment(key, ttl=9 * HOUR, keep_ttl=True) for key in keys])
        await kv.transaction(then=[Put(key, "x", keep_ttl=True) for key in keys])
        await kv.put_many(dict.fromkeys(keys, "y"), keep_ttl=True)
        await kv.put_many(dict.fromkeys([*keys, "keep-ttl/many"], "z"), ttl=9 * HOUR, keep_ttl=True)
        assert await kv.ttl("keep-ttl/many") > HOUR
        assert await kv.get(keys[0]) == b"z"
        assert [await expiry_of(kv, key) for key in keys] == expiries
        await kv.put("keep-ttl/new", "x", keep_ttl=True)
        assert await kv.ttl("keep-ttl/new") is None


def test_a_transaction_reads_ttls_after_its_own_writes(cluster: LocalCluster) -> None:
    key = "transaction-ttl/key"
    with Client(cluster.endpoints, timeout_s=30) as kv:
        revision = kv.put(key, "1", ttl=HOUR)
        with kv.begin() as txn:
            txn.put(key, "2", ttl=5, keep_ttl=True)
            txn.increment(key)
            assert HOUR / 2 < txn.ttl(key) <= HOUR
            txn.touch(key, None)
            assert txn.ttl(key) is None
            txn.delete(key)
            assert txn.ttl(key) == 0
            txn.increment(key, ttl=2 * HOUR, keep_ttl=True)
            assert txn.ttl(key) == 2 * HOUR
            (record,) = txn.get_many_records([key, "transaction-ttl/absent"]).values()
            assert (record.value, record.mod_revision) == (b"1", revision)
        assert HOUR < kv.ttl(key) <= 2 * HOUR


def test_a_revision_that_was_read_is_checked_by_the_commit(cluster: LocalCluster) -> None:
    with Client(cluster.endpoints, timeout_s=30) as kv:

        def overtaken() -> None:
            with kv.begin() as txn:
                txn.get_many_records(["watched/key"])
                kv.put("watched/key", "x")
                txn.put("watched/other", "y")

        with pytest.raises(TransactionConflict):
            overtaken()
        assert kv.get("watched/other") is None
