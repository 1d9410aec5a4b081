"""Leaders leave a disk only if it is much slower than its peers, and a slow voter still elects.

tests/process/faults/test_slow_syncs.py has the table of slow disks under real processes.
"""

from contextlib import contextmanager
from dataclasses import replace

import pytest

from kvstore.cli.admin.leader_waits import describe_unsettled
from kvstore.cli.admin.status_summary import problems
from kvstore.client.admin.health import summarize_health
from tests.simulation.slow_nodes.trial import Fault, keys_of, write_in_turn
from tests.simulation.survival.operator import an_operator
from tests.simulation.survival.test_ok_to_stop import LAYOUTS, SEEDS, ask_at_random, write_steadily

SLOW_FAILOVER_S = 40.0
"""Time for elections to back off, on the slowest disks that `ok-to-stop` accepts."""


@contextmanager
def a_busy_cluster(zones="abc", seed=1, **settings):
    with an_operator(zones, seed, commit_log_segment_bytes=1 << 20, **settings) as operator:
        operator.settle()
        writer = operator.site.program()
        operator.writes = writer.start(write_steadily(writer.kv))
        operator.site.wait(2)
        yield operator


def slow_down(operator, *syncs_ms):
    for machine, sync_ms in zip(operator.site.machines, syncs_ms, strict=True):
        machine.disk_speed.added_s = sync_ms / 1000


def terms(operator):
    status = operator.status()
    return [each.term for each in (status.meta, *status.partitions)]


@contextmanager
def nothing_moves(operator):
    before = terms(operator)
    yield
    assert (terms(operator), [*problems(operator.status())]) == (before, [])


async def take_a_snapshot(kv):
    async with kv.snapshot(timeout_s=15):
        pass


@pytest.mark.parametrize("sync_ms", [150, pytest.param(1900, marks=pytest.mark.chaos)])
def test_leaders_leave_a_slow_disk_and_return_only_when_it_is_fast_again(sync_ms):
    with a_busy_cluster() as operator:
        slow_down(operator, 0, 0, sync_ms)
        operator.site.wait(20)
        operator.admin.run(take_a_snapshot(operator.kv))
        operator.writes.cancel()
        with_writes = terms(operator)
        operator.site.wait(35)
        status = operator.status()
        assert (status.nodes[2].leads, terms(operator)) == (0, with_writes)
        assert next(problems(status)).startswith("n3 should not lead: its disk is slow")
        slow_down(operator, 0, 0, 0)
        operator.site.wait(40)
        status = operator.status()
        assert (status.nodes[2].leads > 0, [*problems(status)]) == (True, [])
        operator.site.wait(5)
        assert operator.status().nodes[2].log_syncs == status.nodes[2].log_syncs


@pytest.mark.parametrize("syncs_ms", [(0, 0, 60), (150, 200, 400), (900, 900, 900)])
def test_no_leader_moves_unless_a_disk_is_both_slow_and_slower_than_the_others(syncs_ms):
    with a_busy_cluster() as operator, nothing_moves(operator):
        slow_down(operator, *syncs_ms)
        operator.site.wait(10)
        slow_down(operator, 0, 0, 0)
        operator.site.wait(3)


def test_occasional_stalls_of_half_a_second_move_no_leader():
    with a_busy_cluster() as operator, nothing_moves(operator):
        for hangs, seconds in [(1, 0.5), (0, 2)] * 8:
            operator.site.machines[2].disk_speed.hangs = hangs
            operator.site.wait(seconds)


def test_a_process_that_is_short_of_cpu_time_does_not_blame_its_disk():
    with a_busy_cluster() as operator:
        for _ in range(60):
            operator.site.machines[2].pause()
            operator.site.wait(0.25)
            operator.site.machines[2].resume()
            operator.site.wait(0.001)
        assert not [each for each in problems(operator.status()) if "disk" in each]


def test_two_slow_disks_do_not_clear_each_other_while_the_cluster_is_idle():
    with a_busy_cluster("abcde", partitions=16) as operator:
        slow_down(operator, 0, 0, 0, 400, 400)
        operator.site.wait(15)
        operator.writes.cancel()
        operator.site.wait(45)
        slow = [node.node_id for node in operator.status().nodes if node.unfit_reason]
        assert slow == ["n4", "n5"]


@pytest.mark.parametrize("sync_ms", [1000, 2600])
def test_no_leader_moves_if_the_election_would_need_the_slow_disk(sync_ms):
    with a_busy_cluster() as operator:
        operator.site.stop(operator.site.machines[1])
        operator.site.wait(3)
        operator.admin.run(operator.kv.gather_leaders("n3"))
        before = terms(operator)
        slow_down(operator, 0, 0, sync_ms)
        operator.site.wait(20)
        assert (bool(operator.status().nodes[2].unfit_reason), terms(operator)) == (True, before)


@pytest.mark.parametrize(
    "second",
    [Fault("cut link", 2), Fault("slow disk", 1, 0.15), Fault("distant link", 1, 0.15)],
    ids=lambda each: each.kind,
)
def test_a_smaller_second_fault_keeps_no_leader_on_a_very_slow_disk(second):
    with a_busy_cluster() as operator:
        operator.admin.run(operator.kv.gather_leaders("n3"))
        second.inject(operator.site)
        operator.site.wait(14)
        Fault("slow disk", 2, 1.0).inject(operator.site)
        operator.site.wait(14)
        status = operator.status()
        assert status.nodes[2].leads == 0
        summary = summarize_health(status)
        assert "n3 should not lead: its disk is slow" in " ".join([summary.sentence, *summary.more])


def test_a_slow_disk_is_found_on_a_very_busy_host():
    with a_busy_cluster() as operator:
        slow_down(operator, 0, 0, 300)
        for _ in range(200):
            for machine in operator.site.machines:
                machine.pause()
            operator.site.wait(0.07)
            for machine in operator.site.machines:
                machine.resume()
            operator.site.wait(0.013)
        assert "its disk is slow" in operator.status().nodes[2].unfit_reason


def test_a_gather_that_waits_for_slow_disks_says_so():
    with a_busy_cluster() as operator:
        slow_down(operator, 350, 350, 350)
        for key in keys_of(4):
            writer = operator.site.program()
            writer.start(write_in_turn(writer.kv, [key], pause_s=0))
        operator.site.wait(3)
        placement = operator.admin.run(operator.kv.gather_leaders("n2"))
        status = operator.status()  # a simulated log write is timed without its delay
        nodes = tuple(replace(node, log_write_ms_max=350) for node in status.nodes)
        message = describe_unsettled(placement, replace(status, nodes=nodes))
        assert "leaders have not moved yet: a sync of n2 took 350 ms" in message


def test_a_gather_moves_the_leaders_even_if_their_votes_must_cross_a_long_link():
    with an_operator("ab", replicas=2) as operator:
        operator.settle()
        Fault("distant link", 0, 0.21).inject(operator.site)
        operator.site.wait(12)
        assert not operator.admin.run(operator.kv.gather_leaders("n2", timeout_s=25)).unsettled


def test_an_idle_disk_that_hangs_is_found_by_the_question():
    with an_operator("abc") as operator:
        operator.settle()
        operator.site.wait(5)
        operator.site.machines[2].disk_speed.hangs = 1
        assert "n3 did not sync its disk in time" in operator.ask("n1").reasons
        operator.site.wait(5)
        assert operator.ask("n3").is_ok


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_voter_whose_syncs_outlast_the_election_timeout_elects_a_leader(nodes):
    with a_busy_cluster("abcde"[:nodes], replicas=nodes) as operator:
        operator.site.machines[-1].disk_speed.added_s = 1.3
        for machine in operator.site.machines[: nodes // 2]:
            machine.kill()
        assert operator.groups_that_refuse_writes(25) == ()


def test_leaders_return_to_their_preferred_node_only_when_it_can_vote_in_time():
    with a_busy_cluster() as operator:
        operator.site.machines[2].pause()
        operator.site.wait(3)
        slow_down(operator, 900, 900, 1500)
        before = terms(operator)
        operator.site.machines[2].resume()
        operator.site.wait(40)
        assert terms(operator) == before
        slow_down(operator, 0, 0, 0)
        operator.site.wait(10)
        assert operator.status().nodes[2].leads


@pytest.mark.parametrize("seed", SEEDS)
def test_a_yes_is_true_beside_slow_and_hung_disks(seed):
    with a_busy_cluster(LAYOUTS[seed % len(LAYOUTS)], seed) as operator:
        site, random = operator.site, operator.site.cluster.kernel.random("disks")
        for _ in range(3):
            if random.random() < 0.3:
                operator.writes.cancel()
            for machine in random.sample(site.machines, random.choice([1, 1, 2, 3])):
                machine.disk_speed.added_s = random.choice([0.02, 0.2, 0.9, 1.3, 1.9, 3])
                machine.disk_speed.hangs = int(random.random() < 0.2)
            site.wait(random.expovariate(0.3))
            if (verdict := ask_at_random(operator, random)) and verdict.is_ok:
                for name in verdict.nodes:
                    site.cluster.machines[name].kill()
                assert operator.groups_that_refuse_writes(SLOW_FAILOVER_S) == (), verdict
            for machine in site.machines:
                machine.disk_speed.added_s = machine.disk_speed.hangs = 0
            site.start()
            operator.settle()
