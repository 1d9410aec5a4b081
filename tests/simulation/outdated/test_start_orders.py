"""Some volumes are older than the others, and the nodes start in any order after an hour.

The older volumes were copied while transactions ran. Clients write after that copy, after the
rollback, or both. `kvstore recover --rolled-back` asks which branch to keep only if both were
written, and every acknowledged write is then in the cluster or in a file that the plan names.
"""

import asyncio
from contextlib import suppress
from itertools import combinations, count, permutations, product
from random import Random

import pytest

from kvstore import KVStoreError, OutcomeUnknown
from kvstore.client.admin.recovery.steps import THAW, ClusterRecovery
from kvstore.client.admin.recovery.survivors import RecoveryCalls
from kvstore.codec.routing import partition_for
from tests.simulation.careless.site import a_site
from tests.simulation.gateways.site import Gateway
from tests.simulation.outdated.volumes import (
    SAVED_S,
    is_asked,
    keys_set_aside,
    recover_from_rollback,
    roll_back,
    snapshot,
)

PARTITIONS = 8
ACCOUNTS = [f"account-{number}" for number in range(16)]
WRITERS = ["before", "after", "both, keep newer", "both, keep older", "gateway"]
"""Who writes: clients before the rollback, after it or both, or else clients before it and a
gateway with an idle subscriber after it."""


def keys_named(prefix):
    return [f"{prefix}-{number}" for number in range(24)]


def partition_of(key):
    return partition_for(key.encode(), PARTITIONS)


def every_case(nodes):
    names = "123456789"[:nodes]
    return [
        f"{''.join(older)}-{''.join(order)}"
        for size in range(1, nodes)
        for older in combinations(names, size)
        for order in permutations(names)
    ]


def sampled_cases(nodes, cases):
    """In every other case the older volumes start first, so that they can go on by themselves."""
    random, names = Random(nodes), "123456789"[:nodes]
    for number in range(cases):
        order = random.sample(names, nodes)
        size = random.randrange(1, nodes)
        older = random.sample(names, size) if number % 2 else order[: max(size, nodes // 2 + 1)]
        yield f"{''.join(older)}-{''.join(order)}"


def can_go_on(case):
    older, order = case.split("-")
    return set(order[: len(order) // 2 + 1]) <= set(older)


CASES = [*every_case(3), *sampled_cases(5, 16), *sampled_cases(6, 16), *sampled_cases(9, 8)]
SCENES = [
    (case, ages, writers)
    for number, case in enumerate(CASES)
    for turn, (ages, writers) in enumerate(product(("two ages", "three ages"), WRITERS))
    if (can_go_on(case) and ages == "two ages") or turn in (number % 5, 5 + number // 2 % 5)
]
"""All writers where the older volumes can go on together, and a sample of the rest."""


def sell(site, name, random):
    """Runs transfers, each with an order, until their program is killed in mid-flight.

    Returns each acknowledged order with the partition that has decided its transaction. Some of
    these transactions are not resolved yet.
    """
    program, orders, numbers = site.program(timeout_s=30), {}, count()

    async def keep_selling():
        for number in numbers:
            order, (payer, payee) = f"{name}-{number}", random.sample(ACCOUNTS, 2)

            async def transfer(txn, order=order, payer=payer, payee=payee):
                txn.increment(payer, -7)
                txn.increment(payee, 7)
                txn.put(order, "")

            await program.kv.run(transfer)
            orders[order] = max(map(partition_of, (order, payer, payee)))

    for _ in range(4):
        program.start(keep_selling())
    site.until(lambda: len(orders) >= 24)
    program.end_process()
    site.wait(0.1)  # all replicas have the entries, and no node has resolved anything
    return orders


def restart(site):
    for machine in site.machines:
        machine.kill()
    site.start()
    site.heal()


def write_where_possible(site, step, *, changes):
    """Puts keys into the even partitions if `changes`, and returns those that were acknowledged.

    The other partitions get only writes that change nothing.
    """
    program, acknowledged = site.program(timeout_s=1), set()

    async def attempt(key):
        with suppress(KVStoreError):
            if partition_of(key) % 2 or not changes:
                await program.kv.delete(key)
            else:
                await program.kv.put(key, "")
                acknowledged.add(key)

    async def attempt_all():
        await asyncio.gather(*map(attempt, keys_named(f"after-{step}")))

    program.run(attempt_all())
    program.end_process()
    return acknowledged


def has_majority(machines, partition):
    replicas = {*machines[0].host.meta.map.replicas_of(partition)}
    return 2 * len(replicas & {each.replica_id for each in machines}) > len(replicas)


def stored_values(site):
    program = site.program(timeout_s=30)

    async def scan():
        return {key.decode("latin-1"): value async for key, value in program.kv.scan()}

    return program.run(scan())


def prepare_volumes(site, older, ages, writers, random):
    """Leaves all nodes stopped. Returns the orders that all volumes have, and the later ones that
    newer volumes have, together with their outcome."""
    site.start()
    site.admin = site.program(timeout_s=30)
    site.heal()
    if writers == "gateway":
        assert Gateway(site).ask("SUBSCRIBE news")[0] == "subscribe"
    # Expiries raise the revisions of both branches, although no client writes.
    for ttl in (2, 600):
        site.admin.run(site.admin.kv.put_many(dict.fromkeys(keys_named(f"s{ttl}"), ""), ttl=ttl))
    common, recent = sell(site, "ancient", random), {}
    volumes = {machine: snapshot(machine) for machine in older}
    site.wait(SAVED_S)
    restart(site)
    if ages == "three ages":
        if writers != "after":
            recent = sell(site, "middle", random)
        volumes[older[-1]] = snapshot(older[-1])
    restart(site)  # so that the newer copies have the higher terms
    site.wait(SAVED_S)
    if writers != "after":
        recent |= sell(site, "recent", random)
    cluster_map = site.machines[0].host.meta.map
    newer = {each.replica_id for each in site.machines if each not in older}
    for machine in site.machines:
        machine.kill()
    for machine, volume in volumes.items():
        roll_back(machine, volume)
    held = {each for each in range(PARTITIONS) if newer & {*cluster_map.replicas_of(each)}}
    return {*common}, {
        key for key, primary in recent.items() if {partition_of(key), primary} <= held
    }


@pytest.mark.parametrize(("case", "ages", "writers"), SCENES)
def test_a_rollback_is_recovered_in_any_start_order(case, ages, writers):
    """`case` has the numbers of the nodes with older volumes, and then the start order."""
    check_scene(case, ages, writers, recover_from_rollback)


@pytest.mark.parametrize("thawed", "123456")
def test_a_repeated_recovery_completes_a_commit_that_only_a_dropped_copy_recorded(
    thawed, monkeypatch
):
    call, thaw, plans = RecoveryCalls.call, ClusterRecovery.thaw, []

    async def reach_only_one(calls, address, method, request, timeout_s=None):
        is_lost = method is THAW and address[1] != thawed
        return None if is_lost else await call(calls, address, method, request, timeout_s)

    async def note_plan(recovery, frozen, plan, *more, **options):
        plans.append(plan)
        await thaw(recovery, frozen, plan, *more, **options)

    def recover_twice(site, keep):
        with monkeypatch.context() as patch, pytest.raises(OutcomeUnknown):  # noqa: PT012
            patch.setattr("kvstore.client.admin.recovery.steps.STEP_S_MAX", 5.0)
            patch.setattr(RecoveryCalls, "call", reach_only_one)
            patch.setattr(ClusterRecovery, "thaw", note_plan)
            recover_from_rollback(site, keep=keep)
        recover_from_rollback(site, keep=keep)
        return plans[0]

    check_scene("5142-514263", "two ages", "after", recover_twice)
    assert plans[0].forgotten_commits, "choose a scene in which the primary has forgotten a commit"


def check_scene(case, ages, writers, recover):
    older, order = case.split("-")
    with a_site(nodes=len(order), partitions=PARTITIONS, replicas=3) as site:
        machines = {each.name[1]: each for each in site.machines}
        older_ones = [machines[each] for each in older]
        common, recent = prepare_volumes(site, older_ones, ages, writers, Random(case))
        site.wait(60.0 if writers == "gateway" else 3600.0)

        later = set()
        for step, number in enumerate(order):
            machines[number].start()
            site.wait(12.0 if writers == "gateway" else 3.0)
            changes = writers not in ("before", "gateway")
            later |= write_where_possible(site, step, changes=changes)
        assert not [each.name for each in site.machines if each.process.advice]
        was_asked = is_asked(site)
        on_older_branch = {key for key in later if has_majority(older_ones, partition_of(key))}
        keep = "older" if writers == "both, keep older" else "newer"
        plan = recover(site, keep=keep if was_asked else None)

        stored, saved = stored_values(site), keys_set_aside(site, plan).keys()
        assert not (was_asked and writers in ("before", "after"))
        kept = on_older_branch if keep == "older" else later - on_older_branch
        assert common | (kept if was_asked else later) <= stored.keys()
        assert recent | later <= stored.keys() | saved
        if keep == "newer" or not was_asked:
            assert recent <= stored.keys()
        if len(order) == 3:
            assert sum(int(stored.get(each, 0)) for each in ACCOUNTS) == 0
            assert not plan.older_partitions
        elif sum(int(stored.get(each, 0)) for each in ACCOUNTS):
            assert plan.older_partitions or plan.broken
