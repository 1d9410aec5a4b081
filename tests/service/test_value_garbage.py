"""Requests leave no values in reference cycles. A client's program, or a node with thousands of
watchers, may not collect such values for a long time."""

import pytest

from kvstore import KVStoreError, Put, TransactionConflict
from tests.simulation.stage import a_stage, key_in
from tests.support.garbage import VALUE, holders_of_values_in_garbage

ONE, OTHER = key_in(0), key_in(1)


async def put(kv):
    await kv.put(ONE, VALUE)


async def put_with_ttl(kv):
    await kv.put(ONE, VALUE, ttl=600)


async def put_both(kv):
    await kv.transaction(then=[Put(ONE, VALUE), Put(OTHER, VALUE)])


async def update(kv):
    await kv.update(ONE, lambda old: old[::-1])


async def transaction(kv):
    async def swap(txn):
        one, other = await txn.get(ONE), await txn.get(OTHER)
        txn.put(ONE, other)
        txn.put(OTHER, one)

    await kv.run(swap)


async def conflicts(kv):
    for changed in (ONE, OTHER):
        with pytest.raises(TransactionConflict):
            await rewrite_while_changing(kv, changed)


async def rewrite_while_changing(kv, changed):
    async with kv.begin() as txn:
        for key, value in (await txn.get_many([ONE, OTHER])).items():
            txn.put(key, value)
        await kv.put(changed, VALUE)


async def get_and_scan(kv):
    assert await kv.get(ONE) == VALUE
    assert len([each async for each in kv.scan()]) == 2


async def snapshot(kv):
    async with kv.snapshot() as then:
        assert await then.get(ONE) == VALUE


async def watch(kv):
    async with kv.watch(ONE) as changes:
        await kv.put(ONE, VALUE)
        await anext(changes)


@pytest.mark.usefixtures("without_collections")
@pytest.mark.parametrize(
    "call", [put, put_with_ttl, update, transaction, conflicts, get_and_scan, snapshot, watch]
)
def test_values_are_freed_without_a_collection(call):
    with a_stage(seed=1) as stage:
        user = stage.program()
        user.run(user.kv.put_many({ONE: VALUE, OTHER: VALUE}))
        for _ in range(3):
            user.run(call(user.kv))
        stage.wait(0.5)
        assert holders_of_values_in_garbage() == set()


@pytest.mark.usefixtures("without_collections")
@pytest.mark.parametrize("call", [put, put_with_ttl, put_both])
def test_the_values_of_writes_that_time_out_are_freed_without_a_collection(call):
    async def fails(kv):
        try:
            await call(kv)
        except KVStoreError:
            return True

    with a_stage(seed=1) as stage:
        user = stage.program()
        user.run(put(user.kv))
        for node in stage.cluster.nodes:
            node.pause()
        assert user.run(fails(user.kv))
        stage.wait(30)
        assert holders_of_values_in_garbage() == set()
