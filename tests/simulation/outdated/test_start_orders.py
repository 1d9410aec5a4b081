"""Some volumes are older than the others, and the nodes start in any order after an hour.

Programs write meanwhile, to some partitions. `kvstore recover --rolled-back` then keeps what all
volumes had, and every write since. It keeps the newer volumes' writes too, or else sets them aside.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import combinations, permutations
from random import Random

import pytest

from kvstore import KVStoreError
from kvstore.codec.routing import partition_for
from tests.simulation.careless.site import a_site
from tests.simulation.outdated.volumes import (
    SAVED_S,
    keys_set_aside,
    recover_from_rollback,
    roll_back,
    snapshot,
)

PARTITIONS = 8


def keys_named(prefix):
    return {f"{prefix}-{number}" for number in range(24)}


def partition_of(key):
    return partition_for(key.encode(), PARTITIONS)


def every_case(nodes):
    names = "123456789"[:nodes]
    return [
        f"{''.join(older)}-{''.join(order)}"
        for count in range(1, nodes)
        for older in combinations(names, count)
        for order in permutations(names)
    ]


def sampled_cases(nodes, count):
    """In every other case the older volumes start first, so that they can go on by themselves."""
    random, names = Random(nodes), "123456789"[:nodes]
    for number in range(count):
        order = random.sample(names, nodes)
        size = random.randrange(1, nodes)
        older = random.sample(names, size) if number % 2 else order[: max(size, 3)]
        yield f"{''.join(older)}-{''.join(order)}"


CASES = [*every_case(3), *sampled_cases(5, 16), *sampled_cases(6, 16), *sampled_cases(9, 8)]


def write(site, keys, **options):
    site.admin.run(site.admin.kv.put_many(dict.fromkeys(keys, ""), **options))
    site.wait(SAVED_S)


def restart(site):
    for machine in site.machines:
        machine.kill()
    site.start()
    site.heal()


def write_where_possible(site, step):
    """Puts keys into the even partitions, and returns those that were acknowledged.

    The odd partitions get only writes that change nothing.
    """
    program, acknowledged = site.program(timeout_s=1), set()

    async def attempt(key):
        with suppress(KVStoreError):
            if partition_of(key) % 2:
                await program.kv.delete(key)
            else:
                await program.kv.put(key, "")
                acknowledged.add(key)

    async def attempt_all():
        await asyncio.gather(*map(attempt, sorted(keys_named(f"after-{step}"))))

    program.run(attempt_all())
    return acknowledged


def stored_keys(site):
    program = site.program(timeout_s=30)

    async def scan():
        return {key.decode() async for key in program.kv.scan_keys()}

    return program.run(scan())


def prepare_volumes(site, older, *, has_three_ages):
    """Leaves all nodes stopped, and those in `older` without the keys `recent`."""
    site.start()
    site.admin = site.program(timeout_s=30)
    site.heal()
    write(site, sorted(keys_named("ancient")))
    # Their expiry raises the revisions of a copy that goes on above those of the newer copy.
    write(site, [f"session-{number}" for number in range(120)], ttl=600)
    for machine in site.machines:
        site.stop(machine)
    volumes = {machine: snapshot(machine) for machine in older}
    restart(site)
    if has_three_ages:
        write(site, sorted(keys_named("middle")))
        volumes[older[-1]] = snapshot(older[-1])
    restart(site)  # so that the newer copies have the higher terms
    write(site, sorted(keys_named("recent")))
    cluster_map = site.machines[0].host.meta.map
    for machine in site.machines:
        machine.kill()
    for machine, volume in volumes.items():
        roll_back(machine, volume)
    return cluster_map


@pytest.mark.parametrize("ages", ["two ages", "three ages"])
@pytest.mark.parametrize("case", CASES)
def test_a_rollback_is_recovered_in_any_start_order(case, ages):
    """`case` has the numbers of the nodes with older volumes, and then the start order."""
    older, order = case.split("-")
    with a_site(nodes=len(order), partitions=PARTITIONS, replicas=3) as site:
        machines = {each.name[1]: each for each in site.machines}
        cluster_map = prepare_volumes(
            site, [machines[each] for each in older], has_three_ages=ages == "three ages"
        )
        newer = {each.replica_id for number, each in machines.items() if number not in older}
        site.wait(3600.0)

        acknowledged = set()
        for step, number in enumerate(order):
            machines[number].start()
            site.wait(3.0)
            acknowledged |= write_where_possible(site, step)
        exited = [each.name for each in site.machines if each.process.advice]
        plan = recover_from_rollback(site, lost=exited)

        stored = stored_keys(site)
        assert keys_named("ancient") <= stored
        assert acknowledged <= stored
        written = {partition_of(key) for key in stored if key.startswith("after")}
        missing = {
            key
            for key in keys_named("recent") - stored
            if newer.intersection(cluster_map.replicas_of(partition_of(key)))
        }
        assert set(map(partition_of, missing)) <= written
        assert not exited
        assert missing <= keys_set_aside(site, plan).keys()
        assert {partition for each in plan.set_aside for partition in each.partitions} <= written
