"""Which calls an overload holds back, and for how long, at nodes that issue no tickets."""

import asyncio

import pytest

from kvstore import Compare, Put
from tests.simulation.overload.test_tickets import KEY, OTHER, Overload, assert_refused, update
from tests.simulation.stage import a_stage


@pytest.fixture
def overload(monkeypatch):
    with a_stage() as stage:
        yield Overload(stage, monkeypatch)


def test_work_without_a_ticket_is_refused_well_before_its_timeout(overload):
    program, cluster = overload.begin(), overload.stage.cluster
    for timeout_s, wait_s in (2, 0.8), (8, 5):
        began_s = cluster.now_s
        assert_refused(program, update(program.kv, timeout_s=timeout_s))
        assert cluster.now_s - began_s == pytest.approx(wait_s, abs=0.15)
        assert program.run(program.kv.get(KEY)) == b"old"


def test_single_calls_and_the_holder_of_a_lock_need_no_ticket(overload):
    program = overload.begin(tickets=1)

    async def single_calls(kv):
        async with kv.lock("lock", ttl=3) as lock:
            await asyncio.sleep(5)  # the ticket that the acquisition has earned expires
            async with kv.watch(KEY) as changes:
                await kv.put(KEY, "1")
                assert (await anext(changes)).value == b"1"
            assert await kv.increment(KEY) == 2
            assert await kv.transaction([Compare.exists(KEY)], [Put(KEY, "3")])
            assert len(await kv.get_many([KEY, OTHER])) == 2
            await kv.status()
            lock.check()
        assert await kv.get("lock") is None

    program.run(single_calls(program.kv))
    assert_refused(program, update(program.kv))


def test_a_transaction_needs_one_ticket_for_all_its_reads(overload):
    program = overload.begin(tickets=1)

    async def copy_slowly(txn):
        value = await txn.get(KEY)
        await asyncio.sleep(1)
        await txn.get(OTHER)
        txn.put(OTHER, value)

    program.run(program.kv.run(copy_slowly))
    assert program.run(program.kv.get(OTHER)) == b"old"
