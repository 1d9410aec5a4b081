"""Machines that a cluster has left behind boot again. It keeps serving, with the same members."""

from random import Random

import pytest

from kvstore.cli.admin.status_summary import problems
from tests.simulation.careless import mistakes, retirements
from tests.simulation.careless.site import a_site, edit, list_of

SEEDS = [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 4)) for seed in range(204)]
FAILOVER_S = 5.0


def fill(site):
    site.start()
    site.admin = site.program(timeout_s=30)
    site.heal()
    site.keys = {f"key-{number}" for number in range(16)}
    site.admin.run(site.admin.kv.put_many({key: key for key in sorted(site.keys)}))
    site.wait(2.0)


def members(site):
    """Returns the nodes in the maps of all members."""
    return {
        (each.host.meta.map.cluster_id, node.node_id, node.replica, node.address)
        for each in site.machines
        for node in each.host.meta.map.nodes
    }


def assert_serves(site, program, seconds):
    end_s, keys = site.cluster.now_s + seconds, sorted(site.keys)
    while site.cluster.now_s < end_s:
        found = program.run(program.kv.get_many(keys, timeout_s=FAILOVER_S))
        assert len(found) == len(keys)
        program.run(program.kv.put_many(found, timeout_s=FAILOVER_S))
        site.wait(1.0)


def has_given_way(old):
    """Returns whether the machine has exited with advice, or waits without a cluster map."""
    return old.process.advice or (old.running and old.host.meta.map is None)


def namesake(site, old):
    return site.cluster.machines.get(old.settings.node_id)


def boot_during_a_stall(site, retired, random):
    """Starts the `retired` machines shortly before or after a member pauses or restarts."""
    member = random.choice(site.machines)
    if random.random() < 0.7:
        member = namesake(site, retired[0]) or member
    if random.random() < 0.3:
        site.start(*retired)
        assert_serves(site, site.admin, random.uniform(0.1, 4.0))
    random.choice((member.pause, member.kill))()
    site.wait(random.uniform(0.0, 2.0))
    site.start(*retired)
    site.wait(random.uniform(3.0, 8.0))
    member.resume()
    member.start()


@pytest.mark.parametrize("seed", SEEDS)
def test_the_cluster_keeps_serving_with_the_same_members(seed):
    random, retire = Random(seed), retirements.ALL[seed % len(retirements.ALL)]
    nodes, is_awaited = random.choice((3, 3, 4, 5)), retire is retirements.restore_without_them
    settings = {"auto_join": random.random() < 0.6, "partitions": random.choice((1, 2, 4))}
    with a_site(seed, nodes, replicas=nodes if is_awaited else 3, **settings) as site:
        fill(site)
        retired = retire(site, random)
        before = members(site)
        # An empty machine that the cluster still waits for would rightly become a member.
        for is_empty in (False, not is_awaited):
            for old in retired:
                if is_empty:
                    old.wipe("reinstalled")
                edit(old, rejoin=random.random() < 0.3)
            boot_during_a_stall(site, retired, random)
            assert_serves(site, site.admin, 8.0)
            assert all(machine.running for machine in site.machines)
            assert members(site) == before
            site.until(lambda: all(map(has_given_way, retired)))
            assert_serves(site, site.program_at(*retired, *site.machines), 1.0)


@pytest.mark.parametrize("is_empty", [False, True], ids=["old data", "empty"])
def test_a_retired_machine_leaves_its_name_to_a_successor_that_stalls(is_empty):
    with a_site(auto_join=True, partitions=1) as site:
        fill(site)
        [old] = retirements.replace(site, Random(1))
        successor, before = namesake(site, old), members(site)
        if is_empty:
            old.wipe("reinstalled")
        successor.pause()
        old.start()
        assert_serves(site, site.admin, 14.0 if is_empty else 30.0)
        successor.resume()
        site.until(lambda: old.process.advice)
        assert f"is at new-{successor.name}:7001, and this machine" in old.process.advice
        assert members(site) == before
        assert not old.files.exists("/data/set-aside")


def test_an_outage_of_the_cluster_does_not_count_as_the_silence_of_a_successor():
    with a_site(auto_join=True, partitions=1) as site:
        fill(site)
        [old] = retirements.replace(site, Random(1))
        successor, before = namesake(site, old), members(site)
        other = site.others(successor)[0]
        successor.kill()
        other.kill()
        old.wipe("reinstalled")
        for machine, seconds in ((old, 30.0), (other, 8.0), (successor, 4.0)):
            machine.start()
            site.wait(seconds)
        assert "must not displace it" in old.process.advice
        assert members(site) == before


def test_a_machine_from_before_a_restore_exits_even_if_it_boots_first():
    with a_site(partitions=1) as site:
        fill(site)
        [old] = retirements.restore_without_them(site, Random(1))
        for machine in site.machines:
            machine.kill()
        old.start()
        site.until(lambda: old.running)
        site.start()
        assert_serves(site, site.admin, 4.0)
        assert "most of its nodes now run cluster" in old.process.advice

        edit(old, initial_nodes={old.settings.node_id: old.original_address})
        old.start()
        assert_serves(site, site.admin, 4.0)
        assert old.running, "its data can still be recovered"
        status = site.admin.run(site.admin.kv.status())
        assert f"{old.original_address} belongs to cluster" in "".join(problems(status))


def test_a_member_without_partitions_serves_beside_a_stranger_if_its_cluster_has_data():
    with a_site(nodes=5, partitions=1) as site:
        *others, stranger = site.machines
        site.start(*others)
        program = site.program_at(*others, timeout_s=30)
        program.run(program.kv.put("key", "value"))
        edit(stranger, initial_nodes=list_of(stranger))
        stranger.start()
        site.wait(5.0)
        contexts = [each.running.metric_sources.this_node for each in others]
        assert not all(each.leaders() for each in contexts)
        assert all(each.warnings() and not each.is_founded_by_mistake() for each in contexts)


@pytest.mark.parametrize("flag", ["join", "rejoin", "auto_join"])
def test_an_empty_node_joins_neither_of_two_clusters(flag):
    with a_site(nodes=5, partitions=1, replicas=5) as site:
        fill(site)
        stranger, listed = site.machines[0], list_of(*site.machines)
        site.stop(stranger)
        own = stranger.files, stranger.engine
        mistakes.mount_foreign_volume(site, stranger, Random(1), nodes=1)
        edit(stranger, initial_nodes=list_of(stranger))
        stranger.start()
        site.wait(2.0)
        empty = site.machines[-1] if flag == "rejoin" else site.add_machine()
        empty.wipe("a new disk")
        if flag != "join":
            edit(empty, initial_nodes=listed, join=(), **{flag: True})
        empty.start()
        site.wait(8.0)
        assert not empty.running
        site.stop(stranger)
        stranger.files, stranger.engine = own
        stranger.start()
        site.heal()
