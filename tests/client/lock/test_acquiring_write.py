"""The write that takes a free lock also fences out the lock's former holders."""

import asyncio
from itertools import count

import pytest

from kvstore import Fence, Fenced
from tests.simulation.stage import a_stage, key_in


@pytest.fixture(scope="module")
def stage():
    with a_stage() as stage:
        yield stage


def writes_of(program):
    return sum(hasattr(request, "bodies") for _, request in program.sent)


def test_one_write_acquires_the_lock_and_fences_out_the_former_holder(stage):
    former, holder = stage.program(), stage.program()
    old, new = (each.kv.prefixed("app/").lock("{a}lock") for each in (former, holder))
    former.run(old.acquire())
    fence = old.fence
    former.run(old.release())
    holder.run(holder.kv.cluster_map())
    holder.run(new.acquire())
    assert writes_of(holder) == 1
    with pytest.raises(Fenced, match=f"with token {new.token};"):
        former.run(former.kv.put("{a}data", "late", fence=fence))
    holder.run(holder.kv.put("{a}data", "new", fence=new.fence))


def test_overlapping_transactions_of_a_former_holder_do_not_starve_the_next_one(stage):
    former, holder = stage.program(), stage.program()
    old, new = (each.kv.lock(key_in(0, "lock/"), timeout_s=1) for each in (former, holder))
    former.run(old.acquire())
    fence, numbers = old.fence, count()
    former.run(old.release())

    async def write(txn):
        for partition in (1, 0):
            txn.put(key_in(partition, f"{next(numbers):06}/"), "late")

    async def keep_writing(after_s):
        await asyncio.sleep(after_s)
        while True:
            await former.kv.run(write, fence=fence)

    holder.run(holder.kv.cluster_map())
    writers = [former.start(keep_writing(0.003 * each)) for each in range(8)]
    stage.wait(0.1)
    assert holder.run(new.acquire())
    for writer in writers:
        with pytest.raises(Fenced):
            stage.result(writer)


def test_a_higher_token_of_an_application_does_not_block_the_lock(stage):
    user = stage.program()
    user.run(user.kv.put("{b}data", "x", fence=Fence(b"{b}lock", 1 << 40)))
    assert user.run(user.kv.lock("{b}lock").acquire(blocking=False))


def test_a_lock_whose_acquisition_took_long_is_renewed_before_it_is_used(stage):
    user = stage.program()
    user.run(user.kv.get("connect"))
    lock = user.kv.lock("{c}lock", ttl=0.3)
    acquiring = user.start_until(lock.acquire(), lambda _node, each: hasattr(each, "bodies"))
    stage.wait(0.4)
    user.release()
    assert stage.result(acquiring)
    assert not lock.is_lost
