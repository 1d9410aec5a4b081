"""The fence of a lock works exactly while its acquisition holds the lock, and leaves nothing."""

import asyncio
import inspect
import pickle

import pytest

from kvstore import (
    AsyncClient,
    BatchFailed,
    Compare,
    ConditionFailed,
    Fence,
    Fenced,
    Get,
    NotANumber,
    Put,
    ReadOnly,
    Stale,
)
from kvstore.client.admin.read_only import set_read_only
from kvstore.client.admin.revisions import raise_revisions
from kvstore.security.access import Role
from kvstore.server.control import intent_resolver
from kvstore.server.storage.engine.keys import Keyspace
from tests.simulation.locks.fenced import FAR, LOCK, NEAR, THIRD, WRITES, held, state_of
from tests.simulation.stage import a_stage, key_in
from tests.simulation.users import make_users


def test_the_tests_use_every_method_that_takes_a_fence():
    methods = inspect.getmembers(AsyncClient, inspect.isfunction)
    fenced = {name for name, each in methods if "fence" in each.__code__.co_varnames}
    assert {name for name in fenced if name[0] != "_"} == {name.split()[0] for name in WRITES}


@pytest.mark.parametrize("end", ["release", "delete", "expiry", "handover"])
def test_each_write_works_exactly_while_the_lock_is_held(stage, end):
    holder, worker = stage.program(), stage.program()
    lock, kv = held(holder, ttl=3), worker.kv
    fence = pickle.loads(pickle.dumps(lock.fence))
    for key in (NEAR, FAR) if end == "release" else ():
        for name, write in WRITES.items():
            before = worker.run(kv.put(key, "1"))
            worker.run(write(kv, key, fence))
            record = worker.run(kv.get_record(key))
            assert record is None or record.mod_revision > before, name
    revisions = worker.run(kv.put_many({NEAR: "1", FAR: "1"}))
    if end == "delete":
        worker.run(kv.delete(LOCK))
    elif end == "expiry":
        holder.holds = lambda _node, _request: True
        stage.wait(3.1)
    else:
        if end == "handover":
            worker.start(kv.lock(LOCK).acquire())
            stage.wait(1)
        holder.run(lock.release())
    for key in (NEAR, FAR):
        for name, write in WRITES.items():
            with pytest.raises((Fenced, BatchFailed)) as caught:
                worker.run(write(kv, key, fence))
            assert isinstance(caught.value.__cause__ or caught.value, Fenced), name
            assert worker.run(kv.get_record(key)).mod_revision == revisions[key], name


@pytest.mark.parametrize("key", [NEAR, FAR])
def test_a_refusal_names_the_later_holder_and_spares_a_branch_without_writes(stage, key):
    program = stage.program()
    kv, lock = program.kv, held(program)
    fence = lock.fence
    program.run(lock.release())
    with pytest.raises(Fenced, match="its fence was released or lost") as caught:
        program.run(kv.put(key, "late", fence=fence))
    assert caught.value.token == 0
    token = held(program).token
    with pytest.raises(Fenced) as caught:
        program.run(kv.put(key, "late", fence=fence))
    assert caught.value.token == token
    for compared in (key, THIRD):
        call = kv.transaction([Compare.exists(compared)], [Put(key, "")], [Get(key)], fence=fence)
        assert program.run(call).results == [None]


def test_released_and_expired_locks_leave_nothing_in_any_partition(stage, monkeypatch):
    monkeypatch.setattr(intent_resolver, "ABORTS_KEPT_MS", 1000)
    program, dying = stage.program(), stage.program()

    async def job(kv, number):
        async with kv.lock(f"job/{number}", holder="me" if number % 2 else None) as lock:
            await kv.put_many({NEAR: "1", FAR: "1"}, fence=lock.fence)
            await WRITES["run"](kv, FAR, lock.fence)

    for number in range(8):
        program.run(job(program.kv, number))
    dying.run(dying.kv.put(FAR, "1", fence=held(dying, ttl=1).fence))
    dying.end_process()
    stage.wait(4)
    for partition in range(4):
        state = state_of(stage, partition)
        first = state.fence_key(b"")
        assert first[-1] == Keyspace.FENCES
        assert not state.engine.scan(first, first + b"\xff", limit=1, bytes_max=999).keys
        assert (len(state.intents), state.txn_statuses.transactions()) == (0, [])
    assert program.run(program.kv.count()) == 2


def test_a_write_elsewhere_has_true_results_beside_readers_and_a_rival(stage):
    program, other, seen = stage.program(), stage.program(), {}
    kv, fence = program.kv, held(program).fence

    async def repeat(job):
        while True:
            await job()

    async def watch():
        async with other.kv.watch(FAR) as changes:
            async for change in changes:
                seen[change.value] = change.revision

    other.start(watch())
    stage.wait(0.5)
    other.start(repeat(lambda: other.kv.get(FAR)))
    rival = other.start(repeat(lambda: other.kv.put(FAR, "rival")))
    done = {b"%d" % n: program.run(kv.put(FAR, str(n), fence=fence)) for n in range(10)}
    rival.cancel()
    stage.wait(0.3)
    assert done.items() <= seen.items()
    last = program.run(kv.put(FAR, "last", return_previous=True, fence=fence))
    assert seen[last.previous.value] == last.previous.mod_revision
    with pytest.raises(ConditionFailed) as caught:
        program.run(kv.put(FAR, "", if_absent=True, fence=fence))
    assert (caught.value.key, caught.value.revision) == (FAR.encode(), last.revision)


def test_a_write_elsewhere_keeps_its_ttl_receipt_and_place_in_the_near_cache(stage):
    program, receipts = stage.program(near_cache_bytes=1 << 20), []
    kv, fence = program.kv, held(program).fence
    program.run(kv.put(FAR, "old"))
    for _ in range(3):
        assert program.run(kv.get(FAR, consistency=Stale(10))) == b"old"
        stage.wait(0.1)
    revision = program.run(kv.put(FAR, "new", ttl=2, fence=fence, receipts=receipts))
    assert [(each.partition, each.revision) for each in receipts] == [(1, revision)]
    assert program.run(kv.get(FAR, consistency="session")) == b"new"
    stage.wait(2.1)
    assert program.run(kv.get(FAR)) is None


def test_concurrent_writes_of_one_key_each_get_their_own_result(stage):
    program = stage.program()
    kv, fence = program.kv, held(program).fence

    async def together(*calls):
        return await asyncio.gather(*calls, return_exceptions=True)

    sums = program.run(together(*(kv.increment(FAR, fence=fence) for _ in range(300))))
    assert sums == list(range(1, 301))
    add = [kv.update(FAR, lambda n: b"%d" % (int(n) + 1), fence=fence) for _ in range(20)]
    assert sorted(program.run(together(*add))) == [b"%d" % n for n in range(301, 321)]
    tagged = kv.prefixed("{" + FAR + "}")
    program.run(tagged.put("b", "text"))
    a, b, c = program.run(together(*(tagged.increment(key, fence=fence) for key in "abc")))
    assert (a, type(b), c) == (1, NotANumber, 1)


def test_a_holder_keeps_its_lock_beside_a_hundred_of_its_own_writes(stage):
    program = stage.program()
    lock, kv, ages, began_s = held(program, ttl=0.3), program.kv, [], stage.cluster.now_s

    async def write(number):
        while stage.cluster.now_s < began_s + 0.4:
            await kv.increment(FAR if number % 2 else f"key/{number}", fence=lock.fence)
            ages.append(lock._age_s)

    for task in [program.start(write(number)) for number in range(100)]:
        stage.result(task)
    assert not lock.is_lost
    assert max(ages) < 0.15


@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_range_delete_spares_the_lock_of_its_fence(stage, is_atomic):
    holder, worker = stage.program(), stage.program()
    kv, fence = worker.kv, held(holder).fence
    worker.run(kv.put_many({NEAR: "1", FAR: "1", f"{LOCK}/data": "1"}))

    async def delete_all(txn):
        txn.delete_range(start="a")

    worker.run(
        kv.run(delete_all, fence=fence) if is_atomic else kv.delete_range(start="a", fence=fence)
    )
    assert worker.run(kv.count()) == 1
    assert worker.run(kv.put(FAR, "2", fence=fence))


def test_a_floor_refuses_the_fence_of_a_lock_that_has_survived_a_restore(stage):
    program = stage.program()
    fence = held(program).fence
    program.run(raise_revisions(program.kv, 10**9, refuse_older_tokens=True))
    for key in (NEAR, FAR):
        with pytest.raises(Fenced):
            program.run(program.kv.put(key, "", fence=fence))


def test_a_writer_need_not_be_able_to_read_the_lock():
    with a_stage(auth="on") as stage:
        everything = Role("all", read=(b"",), write=(b"",))
        blind = Role("blind", read=(b"key/", b"{key/"), write=(b"",))
        holder, writer = map(stage.program, make_users(stage, everything, blind))
        lock = held(holder)
        fence = Fence.from_text(lock.fence.to_text())
        for write in WRITES.values():
            holder.run(holder.kv.put(FAR, "1"))
            writer.run(write(writer.kv, FAR, fence))
        holder.run(lock.release())
        with pytest.raises(Fenced):
            writer.run(writer.kv.put(FAR, "late", fence=fence))


def test_read_only_prefixes_apply_to_the_written_keys_alone(stage):
    program = stage.program()
    kv, fence, frozen = program.kv, held(program).fence, key_in(1, "frozen/")
    program.run(set_read_only(kv, b"lock/", owner=b"", reason="test"))
    program.run(set_read_only(kv, b"frozen/", owner=b"", reason="test"))
    with pytest.raises(BatchFailed) as caught:
        program.run(kv.put_many({FAR: "1", frozen: "1"}, fence=fence))
    assert list(caught.value.done) == [FAR.encode()]
    assert isinstance(caught.value.failed[frozen], ReadOnly)
