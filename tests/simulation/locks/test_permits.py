"""A lock's next holder waits exactly until no write of a former holder can take effect."""

import asyncio
from contextlib import suppress
from operator import sub
from random import Random

import pytest

from kvstore import Fenced, LockTimeout, OutcomeUnknown, Put, Unavailable
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.lock import lock_wait
from kvstore.net.status import CallFailed, Code
from kvstore.server.control import intent_resolver
from kvstore.server.storage.apply import two_phase
from tests.simulation.locks.fenced import (
    FAR,
    LOCK,
    NEAR,
    THIRD,
    WRITES,
    after_prepares,
    held,
    stalled,
    state_of,
)
from tests.simulation.overload.test_tickets import Overload, assert_refused
from tests.simulation.stage import _Gate, a_stage, key_in

KINDS = ["put", "transaction", "run", "run in pieces"]


@pytest.mark.parametrize(("ttl", "is_old"), [(0.3, False), (10, False), (10, True)])
@pytest.mark.parametrize("write", KINDS)
def test_a_successor_waits_until_a_stalled_write_can_no_longer_apply(
    stage, monkeypatch, write, ttl, is_old
):
    holder, worker, successor = stage.program(), stage.program(timeout_s=30), stage.program()
    holder.run(holder.kv.put(FAR, "1"))
    lock = held(holder)
    task = stalled(stage, monkeypatch, worker, write, lock.fence)
    began_s = stage.cluster.now_s
    holder.run(lock.release())
    assert stage.cluster.now_s - began_s < 0.1
    if is_old:
        monkeypatch.setattr(lock_wait, "EXACT_FENCES", 1 << 30)
    lock = held(successor, ttl)
    assert stage.cluster.now_s - began_s < 1.2
    assert is_old or lock._age_s < ttl / 3
    worker.release()
    with pytest.raises(Fenced):
        stage.result(task)
    assert successor.run(successor.kv.get(FAR)) == b"1"


@pytest.mark.parametrize("write", KINDS)
def test_a_holder_that_dies_in_a_write_delays_its_successor_by_little(stage, monkeypatch, write):
    holder, successor = stage.program(timeout_s=60), stage.program()
    holder.run(holder.kv.put(FAR, "1"))
    stalled(stage, monkeypatch, holder, write, held(holder, ttl=0.3).fence)
    holder.end_process()
    began_s = stage.cluster.now_s
    held(successor)
    assert stage.cluster.now_s - began_s < 0.3 + 1.2


@pytest.mark.parametrize("write", ["put", "run", "run in pieces"])
def test_a_live_transaction_keeps_its_lease_only_while_it_has_the_lock(stage, monkeypatch, write):
    holder, worker, may_go_on = stage.program(), stage.program(timeout_s=600), []

    async def make_progress(run):
        while not may_go_on:
            run._lease.follow(step := asyncio.ensure_future(asyncio.sleep(0.2)), 1)
            await step

    lock = held(holder)
    after_prepares(monkeypatch, write, make_progress)
    task = worker.start(WRITES[write](worker.kv, FAR, lock.fence))
    stage.wait(4)
    assert len(state_of(stage, 0).intents)
    holder.run(lock.release())
    began_s = stage.cluster.now_s
    held(holder)
    assert stage.cluster.now_s - began_s < 1
    may_go_on.append(True)
    with pytest.raises(Fenced):
        stage.result(task)


def test_a_stalled_write_is_refused_after_its_abort_is_forgotten(stage, monkeypatch):
    monkeypatch.setattr(intent_resolver, "ABORTS_KEPT_MS", 1000)
    holder, worker = stage.program(), stage.program(timeout_s=30)
    lock = held(holder)
    task = stalled(stage, monkeypatch, worker, "put", lock.fence)
    holder.run(lock.release())
    stage.wait(3)
    assert not state_of(stage, 1).txn_statuses.transactions()
    worker.release()
    with pytest.raises(Fenced):
        stage.result(task)


@pytest.mark.parametrize("write", ["increment", "update"])
def test_a_lapsed_permit_is_replaced_while_the_lock_is_held(stage, monkeypatch, write):
    holder, worker = stage.program(), stage.program(timeout_s=30)
    before = holder.run(holder.kv.put(FAR, "1"))
    task = stalled(stage, monkeypatch, worker, write, held(holder).fence)
    stage.wait(3)
    assert not len(state_of(stage, 0).intents)
    worker.release()
    stage.result(task)
    assert holder.run(holder.kv.get_record(FAR)).mod_revision == before + 1


def test_a_write_in_doubt_keeps_the_successor_waiting(stage, monkeypatch):
    holder, worker, successor = stage.program(), stage.program(timeout_s=0.2), stage.program()
    lock = held(holder)
    task = stalled(stage, monkeypatch, worker, "put", lock.fence)
    worker.holds = lambda _node, _request: False  # only the write itself is late
    with pytest.raises(OutcomeUnknown):
        stage.result(task)
    holder.run(lock.release())
    held(successor)
    worker.release()
    stage.wait(1)
    assert successor.run(successor.kv.get(FAR)) is None


def test_a_write_shares_no_permit_that_was_requested_before_its_call(stage, monkeypatch):
    holder, worker, calls = stage.program(), stage.program(), []
    fence = held(holder).fence
    worker.run(worker.kv.get(FAR))

    async def lose_the_lock_and_write(_run):
        if not calls:
            await worker.kv.delete(LOCK)
            calls.append(asyncio.ensure_future(worker.kv.put(FAR, "late", fence=fence)))
            await asyncio.sleep(0)

    after_prepares(monkeypatch, "put", lose_the_lock_and_write)
    worker.run(worker.kv.put(FAR, "in time", fence=fence))
    with pytest.raises(Fenced):
        stage.result(calls[0])


@pytest.mark.parametrize("late_key", [THIRD, f"{{{FAR}}}2"], ids=["elsewhere", "same permit"])
def test_the_successor_waits_for_the_last_write_of_a_bulk_call(stage, monkeypatch, late_key):
    holder, worker, write, late = stage.program(), stage.program(timeout_s=30), Dispatcher.write, []
    lock = held(holder)

    def write_late(dispatcher, kind, key, argument, *more):
        if late or not argument.endswith(b"late"):
            return write(dispatcher, kind, key, argument, *more)

        async def send():
            response.set_result(await write(dispatcher, kind, key, argument, *more))

        response = dispatcher.loop.create_future()
        late.append(send)
        return response

    monkeypatch.setattr(Dispatcher, "write", write_late)
    worker.start(worker.kv.put_many({FAR: "1", late_key: "late"}, fence=lock.fence))
    stage.wait(0.2)
    holder.run(lock.release())
    held(holder)
    worker.run(late[0]())
    assert holder.run(holder.kv.get_many([FAR, late_key])) == {FAR.encode(): b"1"}


def test_permits_for_a_partition_that_is_down_hold_up_no_other_partition(monkeypatch):
    monkeypatch.setattr(two_phase, "INTENTS_MAX", 32)
    monkeypatch.setattr(intent_resolver, "_TASKS_MAX", 4)
    with a_stage(replicas=1) as stage:
        jobs, holder = stage.program(timeout_s=1), stage.program()
        down, up = (key_in(each) for each in frozen_and_healthy(stage, monkeypatch))

        async def job(number):
            async with jobs.kv.lock(key_in(0, f"job/{number}/")) as lock:
                with suppress(OutcomeUnknown, Unavailable):
                    await jobs.kv.put(down, "1", fence=lock.fence)

        for task in [jobs.start(job(number)) for number in range(40)]:
            stage.result(task)
        assert len(state_of(stage, 0).intents) == 32 // 8
        fence = held(holder, ttl=0.3).fence
        holder.run(holder.kv.transaction([], [Put(NEAR, "1"), Put(up, "1")], fence=fence))
        stalled(stage, monkeypatch, holder, "put", fence, up)
        holder.end_process()
        began_s = stage.cluster.now_s
        held(jobs)
        assert stage.cluster.now_s - began_s < 0.3 + 1.2


def frozen_and_healthy(stage, monkeypatch):
    """Makes a node without the lock answer no request. Returns a partition there, and another."""
    frozen = next(each for each in (1, 2, 3) if stage.leader(each) is not stage.leader(0))
    for method in ("write", "read"):
        monkeypatch.setattr(stage.leader(frozen).host, method, lambda *_: None)
    return frozen, next(n for n in (1, 2, 3) if stage.leader(n) is not stage.leader(frozen))


@pytest.mark.parametrize("event", ["leader moves", "nodes restart"])
def test_a_permit_outlasts_its_leader(stage, monkeypatch, event):
    holder, worker = stage.program(), stage.program(timeout_s=60)
    lock = held(holder, ttl=60)
    task = stalled(stage, monkeypatch, worker, "put", lock.fence)
    holder.run(lock.release())
    if event == "leader moves":
        stage.transfer(0, stage.others(stage.leader(0))[0])
    else:
        for node in stage.cluster.nodes:
            node.kill()
            node.start()
    held(holder)
    worker.release()
    with pytest.raises(Fenced):
        stage.result(task)


@pytest.mark.parametrize("end", ["answer", "cancel", "close"])
def test_a_write_whose_caller_has_left_delays_no_successor(stage, end):
    holder, worker = stage.program(), stage.program()
    lock = held(holder)
    worker.run(worker.kv.get(FAR))

    async def leave():
        write = asyncio.ensure_future(worker.kv.put(FAR, "1", fence=lock.fence))
        await (write if end == "answer" else asyncio.sleep(0.001))
        await worker.kv.aclose() if end == "close" else write.cancel()

    worker.run(leave())
    began_s = stage.cluster.now_s
    holder.run(lock.release())
    assert holder.run(holder.kv.lock(LOCK).acquire(blocking=False))
    assert stage.cluster.now_s - began_s < 0.1


@pytest.mark.parametrize("name", [None, "named"])
def test_a_wait_for_a_partition_that_is_down_names_it_and_need_not_block(monkeypatch, name):
    with a_stage(replicas=1) as stage:
        holder = stage.program(timeout_s=1)
        lock, (lost, _) = held(holder), frozen_and_healthy(stage, monkeypatch)
        with pytest.raises(OutcomeUnknown):
            holder.run(holder.kv.put(key_in(lost), "1", fence=lock.fence))
        holder.run(lock.release())
        began_s = stage.cluster.now_s
        assert not holder.run(holder.kv.lock(LOCK, holder=name).acquire(blocking=False))
        assert stage.cluster.now_s - began_s < 0.2
        for ttl in (0.5, 10):
            with pytest.raises(LockTimeout, match=f"may still take effect in partition {lost};"):
                holder.run(holder.kv.lock(LOCK, ttl=ttl, holder=name, timeout_s=2).acquire())
            assert holder.run(holder.kv.get(LOCK)) is None


def test_a_distant_client_gets_a_free_lock_without_blocking(stage):
    program = stage.program()
    for node in stage.cluster.nodes:
        stage.cluster.network.link(node.name, program.name).distance_s = 0.3
    assert program.run(program.kv.lock(LOCK, holder="far away").acquire(blocking=False))


def test_snapshots_and_the_status_take_no_permit_for_a_transaction(stage, monkeypatch):
    holder, worker, asked = stage.program(), stage.program(), []
    stalled(stage, monkeypatch, worker, "put", held(holder).fence)
    monkeypatch.setattr(intent_resolver.IntentResolver, "resolve_committed", asked.append)

    async def look():
        async with holder.kv.snapshot() as snapshot:
            assert await snapshot.get(FAR) is None
        return await holder.kv.status()

    assert [node.open_transactions for node in holder.run(look()).nodes] == [0, 0, 0]
    assert (len(state_of(stage, 0).intents), asked) == (1, [])


@pytest.mark.parametrize("write", ["increment", "update", "run"])
def test_no_write_in_flight_follows_a_handover(stage, monkeypatch, write):
    holders, worker = [stage.program() for _ in range(3)], stage.program()
    keys, fences, times = [key_in(n % 2, f"key/{n}/") for n in range(6)], [], []
    worker.run(worker.kv.put_many(dict.fromkeys(keys, "1")))
    call, random = _Gate.call, Random(1)

    async def delay(gate, method, request, timeout_s):
        if gate._program is worker:
            await asyncio.sleep(random.uniform(0, 0.03))
        return await call(gate, method, request, timeout_s)

    async def work(key):
        while True:
            await asyncio.sleep(0.001)
            with suppress(Fenced):
                for fence in fences[-1:]:
                    await WRITES[write](worker.kv, key, fence)

    async def hold(kv):
        for _ in range(3):
            async with kv.lock(LOCK, timeout_s=50) as lock:
                times.append(stage.cluster.now_s)
                first = await kv.get_many_records(keys)
                await asyncio.sleep(0.03)
                assert await kv.get_many_records(keys) == first
                fences.append(lock.fence)
                await asyncio.sleep(0.1)

    monkeypatch.setattr(_Gate, "call", delay)
    workers = [worker.start(work(key)) for key in keys]
    for task in [each.start(hold(each.kv)) for each in holders]:
        stage.result(task)
    assert not any(each.done() for each in workers)
    assert max(map(sub, times[1:], times)) < 0.4


@pytest.mark.parametrize(("key", "request_number"), [(NEAR, 1), (FAR, 2)])
def test_a_write_whose_response_is_lost_counts_once(stage, monkeypatch, key, request_number):
    program, operator = stage.program(), stage.program()
    fence, call, requests = held(program).fence, _Gate.call, []
    program.run(program.kv.increment(key, fence=fence))
    stage.wait(1.5)

    async def lose(gate, method, request, timeout_s):
        response = await call(gate, method, request, timeout_s)
        if gate._program is program and "Batch" in type(request).__name__:
            requests.append(request)
            if len(requests) == request_number:
                await asyncio.sleep(0.3)
                raise CallFailed(Code.UNAVAILABLE, "lost")
        return response

    monkeypatch.setattr(_Gate, "call", lose)
    task = program.start(program.kv.increment(key, fence=fence))
    stage.until(lambda: len(requests) == request_number)
    assert operator.run(operator.kv.delete(LOCK))
    assert not task.done()
    assert stage.result(task) == 2
    assert operator.run(operator.kv.get(key)) == b"2"


def test_writes_wait_for_room_among_the_intents(stage, monkeypatch):
    monkeypatch.setattr(two_phase, "INTENTS_MAX", 2)
    program = stage.program()

    async def job(number):
        async with program.kv.lock(key_in(0, f"lock/{number}/")) as lock:
            await program.kv.increment(FAR, fence=lock.fence)

    for task in [program.start(job(number)) for number in range(12)]:
        stage.result(task)
    assert program.run(program.kv.get(FAR)) == b"12"


def test_in_an_overload_only_a_write_elsewhere_needs_a_ticket(stage, monkeypatch):
    overload = Overload(stage, monkeypatch)
    program = overload.begin(tickets=1)
    fence = held(program).fence
    stage.wait(5)  # the ticket that the acquisition has earned expires
    program.run(program.kv.put(NEAR, "new", fence=fence))
    assert_refused(program, program.kv.put(FAR, "new", fence=fence))
    overload.tickets = 1
    for _ in range(3):  # each write earns the ticket for the next
        program.run(program.kv.put(FAR, "new", fence=fence))
    program.run(WRITES["update"](program.kv, FAR, fence))
