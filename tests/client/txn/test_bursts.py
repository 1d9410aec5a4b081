"""A burst of transactions on one key fails none that its timeout has room for."""

import asyncio

import pytest

from kvstore import Outcome, TransactionConflict
from tests.client.memory_world import World


def sell_seats(buyers, work_s, timeout_s):
    """Returns the result of each buyer. Most of them arrive while the first four take turns."""
    world, results = World(iter(())), []

    async def sell(txn):
        sold = int(await txn.get("sold") or 0)
        await asyncio.sleep(work_s)
        txn.put("sold", str(sold + 1))

    async def buy(kv, number):
        await asyncio.sleep(0 if number < 4 else 2 * work_s + number * 0.01)
        await kv.run(sell, timeout_s=timeout_s)

    async def main():
        async with world.client() as kv:
            burst = (buy(kv, number) for number in range(buyers))
            results.extend(await asyncio.gather(*burst, return_exceptions=True))
            assert int(await kv.get("sold")) == results.count(None)

    world.run(main)
    return results


@pytest.mark.parametrize(("buyers", "work_s"), [(40, 0.4), (20, 3.0), (200, 0.02)])
@pytest.mark.parametrize("load", [0.6, 0.85])
def test_all_transactions_commit_if_their_turns_fit_into_the_timeout(buyers, work_s, load):
    assert sell_seats(buyers, work_s, buyers * work_s / load) == [None] * buyers


def test_a_burst_that_is_too_large_uses_its_time_and_refuses_the_rest():
    results = sell_seats(60, 0.4, 12.0)
    assert results.count(None) >= 25
    refusals = {(type(each), each.outcome) for each in results if each is not None}
    assert refusals == {(TransactionConflict, Outcome.DEFINITE)}


def test_a_nested_transaction_stalls_the_queue_no_longer_with_each_turn():
    world = World(iter(()))

    async def main():
        async def read(txn):
            await txn.get("sold")

        async def sell(txn):
            sold = int(await txn.get("sold") or 0)
            await kv.run(read)
            txn.put("sold", str(sold + 1))

        async with world.client(timeout_s=15) as kv:
            await asyncio.gather(*(kv.run(sell) for _ in range(8)))

    world.run(main)
