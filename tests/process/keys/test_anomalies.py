"""The anomalies of single keys that transactions rule out (docs/use/transactions.md)."""

import asyncio

import pytest

from kvstore import AsyncClient, TransactionConflict

pytestmark = pytest.mark.process


@pytest.fixture
async def kv(cluster, request):
    async with AsyncClient(cluster.endpoints, timeout_s=30) as client:
        yield client.prefixed(f"{request.node.name}/")


async def test_no_update_is_lost(kv):
    async def withdraw_during_another_withdrawal():
        async with kv.begin() as slow:
            balance = int(await slow.get("balance"))
            async with kv.begin() as fast:
                fast.put("balance", str(int(await fast.get("balance")) - 10))
            slow.put("balance", str(balance - 20))

    await kv.put("balance", "100")
    with pytest.raises(TransactionConflict):
        await withdraw_during_another_withdrawal()
    assert await kv.get("balance") == b"90"


async def test_a_reader_that_saw_half_of_a_transfer_does_not_commit(kv):
    async def audit_during_a_transfer():
        async with kv.begin() as audit:
            await audit.get("savings")
            async with kv.begin() as transfer:
                transfer.increment("savings", -10)
                transfer.increment("checking", 10)
            await audit.get("checking")

    await kv.put_many({"savings": "50", "checking": "50"})
    with pytest.raises(TransactionConflict):
        await audit_during_a_transfer()


async def test_nobody_sees_the_writes_of_a_failed_transaction(kv):
    async def fail(txn):
        txn.put("draft", "half")
        assert await kv.get("draft") is None
        raise ValueError("failed")

    with pytest.raises(ValueError, match="failed"):
        await kv.run(fail)
    assert await kv.get("draft") is None


async def test_the_writes_of_concurrent_transactions_do_not_mix(kv):
    async def write(name):
        async def both(txn):
            txn.put("left", name)
            txn.put("right", name)

        await kv.run(both)

    await asyncio.gather(*(write(str(number)) for number in range(10)))
    assert await kv.get("left") == await kv.get("right") is not None
