"""A node that is only busy keeps its leaders, and treats its callers alike."""

import asyncio

import pytest

from kvstore import Compare, ConditionFailed, KVStoreError, Put
from tests.simulation.overload.load import CALLS, TIMEOUT_S, a_load, listing, transfer
from tests.simulation.overload.sudden import BURSTS, Toll, run, total

pytestmark = pytest.mark.timeout(900)

UNBOUNDED_TURNS = {
    "hot-100": Toll(14, 342, 2428),
    "hot-300": Toll(34, 3380, 441),
    "costly-1": Toll(3, 1326, 3036),
    "costly-16": Toll(0, 2, 800),
    "costly-tasks": Toll(6, 2196, 3047),
    "transfers-32": Toll(0, 144, 4678),
    "transfers-300": Toll(0, 0, 3118),
}
"""The sums of release 0.12.0 over the five seeds from FIRST_SEED on."""
FIRST_SEED = 11


@pytest.mark.parametrize(
    ("name", "seeds"),
    [("hot-300", 1), ("costly-tasks", 1), ("costly-tasks", 3), *[(name, 5) for name in BURSTS]],
)
def test_a_sudden_burst_costs_few_leaders_and_few_unknown_outcomes(name, seeds, request):
    if name == "costly-tasks" and seeds > 1:
        reason = "a seed has 13 to 260 unknown outcomes, and these are a tenth above the bound"
        request.applymarker(pytest.mark.xfail(raises=AssertionError, reason=reason))
    toll = total([run(BURSTS[name], FIRST_SEED + each) for each in range(seeds)])
    before = UNBOUNDED_TURNS[name]
    assert toll.lost_leaders <= before.lost_leaders * seeds / 5 / 3
    assert toll.unknown_outcomes <= before.unknown_outcomes * seeds / 5 / 3
    assert toll.served >= 0.8 * before.served * seeds / 5


@pytest.mark.parametrize(
    ("call", "clients"),
    [
        (lambda kv, pick: kv.get(f"{{hot}}{pick(99)}", timeout_s=1), 150),
        (lambda kv, pick: kv.put(f"{{hot}}{pick(9999)}", b"x", timeout_s=1), 120),
    ],
    ids=["get", "put"],
)
def test_simultaneous_calls_that_need_most_of_a_short_timeout_are_served(call, clients):
    with a_load(clients, partitions=3) as load:
        for kv in load.clients:
            load.run(kv.put("{hot}0", b"x"))
            load.run(kv.get_many([f"k{number}" for number in range(40)]))  # connects to all nodes
        load.stage.wait(1)
        load.limit()
        for kv in load.clients:
            load.loop.spawn(load.call(call, kv))
        load.stage.wait(2)
        assert (len(load.calls), load.errors()) == (clients, [])
        assert max(each.ended_s - each.began_s for each in load.calls) > 0.75


def test_the_status_and_a_lock_are_served_behind_a_flood_of_puts():
    async def hold(kv):
        async with kv.lock("{hot}kept", ttl=5) as lock:
            await asyncio.sleep(3)
            status = await kv.status(timeout_s=2)
            await asyncio.sleep(4)
            lock.check()
        return status

    with a_load(100, partitions=6) as load:
        terms, holder = load.terms(), load.clients.pop()
        load.limit(0.04)
        holding = load.loop.create_task(hold(holder))
        load.stage.wait(1)
        load.start_arrivals(lambda kv, pick: kv.put(f"{{hot}}{pick(999)}", b""), 140, 6)
        assert len(load.stage.result(holding).overloaded_nodes) == 1
        load.stage.wait(TIMEOUT_S)
        assert (load.errors(), load.terms()) == ([], terms)


@pytest.mark.xfail(
    raises=AssertionError, reason="the job keeps the nodes crowded, so no ticket can be earned"
)
def test_an_application_that_starts_after_a_batch_job_gets_its_share():
    job: list[bool] = []

    async def work(kv, pick):
        while True:
            try:
                await transfer(kv, pick)
                job.append(False)
            except KVStoreError:
                job.append(True)

    with a_load(17, partitions=6) as load:
        application, pick = load.clients.pop(), load.cluster.kernel.random("job").randrange
        load.limit(0.04)
        for kv in 10 * load.clients:
            load.loop.spawn(work(kv, pick))
            load.stage.wait(0.002)
        load.stage.wait(4)
        load.offer(CALLS["update"], 15, 4, lambda: application)
        job.clear()
        load.calls.clear()
        load.offer(CALLS["update"], 15, 8, lambda: application)
        assert len(load.errors()) / len(load.calls) <= sum(job) / len(job)


@pytest.mark.chaos
@pytest.mark.xfail(
    raises=AssertionError,
    reason="one refusal makes the node crowded, and the clients' queue then keeps it crowded",
)
def test_a_busy_cluster_recovers_from_the_short_burst_of_a_visitor():
    async def visit(kv, pick):
        await asyncio.sleep(6)
        for _ in range(2):
            await asyncio.gather(*(listing(kv, pick) for _ in range(20)), return_exceptions=True)
        return load.now_s

    with a_load(151, partitions=6, seed=FIRST_SEED) as load:
        for kv in load.clients:
            load.run(kv.get_many([f"k{number}" for number in range(20)]))  # connects to all nodes
        visitor, pick = load.clients.pop(), load.cluster.kernel.random("visitor").randrange
        load.limit(0.04)
        visiting = load.loop.create_task(visit(visitor, pick))
        load.repeat(listing, len(load.clients), 24)
        later = [each for each in load.calls if each.ended_s > visiting.result() + TIMEOUT_S + 2]
        assert sum(bool(each.error) for each in later) <= len(later) / 20


async def save(kv, pick):
    seen, done = await kv.get_record("doc"), f"done/{pick(1 << 40)}"
    writes = [Put(done, b""), Put("doc", done, if_revision=seen.mod_revision)]
    await kv.transaction([Compare.absent(done)], writes)


async def try_lock(kv, pick):
    async def unless_closed(txn):
        if not await txn.exists("closed"):
            txn.put("owner", b"", if_absent=True)

    await kv.run(unless_closed)
    await asyncio.sleep(0.01)
    await kv.delete("owner")


@pytest.mark.parametrize("call", [save, try_lock])
def test_outdated_conditions_fail_promptly_beside_an_absent_key(call):
    with a_load(12) as load:
        load.run(load.clients[0].put("doc", b""))
        load.limit(1.0)
        load.repeat(call, 12, 1.2)
        load.stage.wait(1)
        assert {type(each) for each in load.errors()} == {ConditionFailed}
        assert len(load.errors()) > len(load.calls) / 2
        assert max(each.ended_s - each.began_s for each in load.calls) < 0.2
