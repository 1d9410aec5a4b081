"""An increment with `min` or `max` never passes its bound, and waits for its feature level."""

import asyncio
from itertools import product
from random import Random

import pytest

from kvstore import CounterOverflow, Increment, Put
from kvstore.client.txn.large import pieces
from kvstore.codec.change import INTEGER_MAX, INTEGER_MIN
from kvstore.codec.command import OperationKind
from kvstore.proof.workloads.mixed.grpc_caller import GrpcCaller
from tests.simulation.stage import a_stage, key_in
from tests.simulation.test_transaction_races import has_step

STOCK = key_in(0, "stock/")
"""Its partition has the lowest number, so it would not be the primary by default."""
DEBIT = Increment(STOCK, -1, min=0)


def order_key(number):
    return key_in(3, f"order/{number}/")


async def alone(kv, number):
    await kv.increment(STOCK, -1, min=0)


async def by_transaction(kv, number):
    await kv.transaction(then=[DEBIT, Put(order_key(number), "1")])


async def by_begin(kv, number):
    async with kv.begin() as txn:
        txn.increment(STOCK, -1, min=0)
        txn.put(order_key(number), "1")


async def by_run(kv, number):
    async def reserve(txn):
        if not await txn.exists(order_key(number)):
            txn.put(order_key(number), "1")
            txn.do(DEBIT)

    await kv.run(reserve)


async def by_grpc(kv, number):
    await GrpcCaller(kv, Random(number), 0).call(
        "BoundedIncrement", key=STOCK.encode(), by=-1, min=0
    )


async def by_grpc_transaction(kv, number):
    debit = {"bounded_increment": {"key": STOCK.encode(), "by": -1, "min": 0}}
    put = {"put": {"key": order_key(number).encode()}}
    await GrpcCaller(kv, Random(number), 0).call("Transaction", then=[debit, put])


TRANSACTIONS = [by_transaction, by_begin, by_run]
WAYS = [alone, by_grpc, by_grpc_transaction, *TRANSACTIONS]


@pytest.fixture
def stage():
    with a_stage() as stage:
        yield stage


def test_only_the_bound_that_an_increment_moves_towards_can_refuse_it(stage):
    caller = stage.program()

    async def check(kv, start, by, low, high):
        key, total = f"n/{start}/{by}/{low}/{high}", start + by
        is_too_low = by < 0 and total < (INTEGER_MIN if low is None else low)
        if is_too_low or (by > 0 and total > (INTEGER_MAX if high is None else high)):
            with pytest.raises(CounterOverflow) as refusal:
                await kv.increment(key, by, initial=start, min=low, max=high)
            assert (refusal.value.number, await kv.get(key)) == (start, None)
        else:
            assert await kv.increment(key, by, initial=start, min=low, max=high) == total

    async def check_all(kv):
        starts = (INTEGER_MIN, *range(-3, 4), INTEGER_MAX)
        cases = product(starts, (-2, -1, 0, 1, 2), (None, INTEGER_MIN, -1, 0), (None, 0, 1))
        await asyncio.gather(*(check(kv, *each) for each in cases))

    caller.run(check_all(caller.kv))


def test_a_bounded_increment_keeps_the_ttl_and_a_refused_one_sets_none(stage):
    caller = stage.program()
    caller.run(caller.kv.put(STOCK, "1", ttl=100))
    caller.run(caller.kv.apply(DEBIT))
    with pytest.raises(CounterOverflow):
        caller.run(caller.kv.increment(STOCK, -1, min=0, ttl=1000))
    assert 90 < caller.run(caller.kv.ttl(STOCK)) <= 100


@pytest.mark.parametrize("debit", WAYS)
def test_competing_debits_sell_exactly_the_stock(stage, debit):
    programs = [stage.program() for _ in range(8)]
    reader = programs[0]
    reader.run(reader.kv.put(STOCK, "5"))

    async def is_sold(kv, number):
        try:
            await debit(kv, number)
        except CounterOverflow:
            return False
        return True

    calls = [each.start(is_sold(each.kv, number)) for number, each in enumerate(programs)]
    assert sum(map(stage.result, calls)) == 5
    assert reader.run(reader.kv.get(STOCK)) == b"0"
    assert reader.run(reader.kv.count(prefix="order/")) == (0 if debit in (alone, by_grpc) else 5)


@pytest.mark.parametrize("debit", TRANSACTIONS)
def test_a_commit_does_not_lock_its_bounded_counter(stage, debit):
    slow, other = stage.program(), stage.program()
    other.run(other.kv.put(STOCK, "1"))
    committing = slow.start_until(debit(slow.kv, 1), has_step(OperationKind.COMMIT))

    other.run(by_begin(other.kv, 2))
    slow.release()
    with pytest.raises(CounterOverflow):
        stage.result(committing)
    assert other.run(other.kv.get(order_key(1))) is None


@pytest.mark.parametrize("piece_keys", [pieces.PIECE_KEYS, 1], ids=["small", "large"])
def test_a_transfer_changes_nothing_if_either_bound_refuses_it(stage, piece_keys, monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_KEYS", piece_keys)
    caller, target = stage.program(), key_in(3, "target/")

    async def transfer(low, high):
        async with caller.kv.begin() as txn:
            txn.increment(STOCK, -2, min=low)
            txn.increment(target, 2, max=high)

    for bounds in ((-1, 2), (-2, 1)):
        with pytest.raises(CounterOverflow):
            caller.run(transfer(*bounds))
        assert caller.run(caller.kv.get_many([STOCK, target])) == {}
    caller.run(transfer(-2, 2))
    assert list(caller.run(caller.kv.get_many([STOCK, target])).values()) == [b"-2", b"2"]
