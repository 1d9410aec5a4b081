"""Requests leave no values in reference cycles. Python's collector counts objects, not bytes, so
a node would keep such values far beyond its memory budget."""

import gc

import pytest

from kvstore import TransactionConflict
from tests.simulation.stage import a_stage, key_in

VALUE = bytes(range(256)) * 40
ONE, OTHER = key_in(0), key_in(1)


async def put(kv):
    await kv.put(ONE, VALUE)


async def put_with_ttl(kv):
    await kv.put(ONE, VALUE, ttl=600)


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


def holders_of_values_in_garbage():
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        gc.collect()
        # A tuple or dict of plain values is not tracked, so look one level further.
        held = gc.get_referents(*gc.garbage)
        held += gc.get_referents(*(each for each in held if not gc.is_tracked(each)))
        if not any(isinstance(each, bytes) and len(each) >= len(VALUE) for each in held):
            return set()
        return {type(each).__name__ for each in gc.garbage}
    finally:
        gc.set_debug(0)
        gc.garbage.clear()


@pytest.mark.parametrize(
    "call", [put, put_with_ttl, update, transaction, conflicts, get_and_scan, snapshot, watch]
)
def test_values_are_freed_without_a_collection(call):
    with a_stage(seed=1) as stage:
        user = stage.program()
        user.run(user.kv.put_many({ONE: VALUE, OTHER: VALUE}))
        gc.freeze()
        gc.disable()
        try:
            for _ in range(3):
                user.run(call(user.kv))
            stage.wait(0.5)
            assert holders_of_values_in_garbage() == set()
        finally:
            gc.enable()
            gc.unfreeze()
