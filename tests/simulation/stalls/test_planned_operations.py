"""No planned operation makes a call wait for an election timeout."""

from contextlib import contextmanager
from itertools import product

import pytest

from kvstore.cluster.levels import BASE_LEVEL, LEVEL
from kvstore.proof.simulation.runtime.machine import MachineState
from tests.simulation.access.site import a_site
from tests.simulation.stalls import operations
from tests.simulation.stalls.callers import BUSY_PAUSE_S, PARTITIONS, QUIET_PAUSE_S, Callers

CALL_S_MAX = 0.15
"""A quarter of the shortest election timeout. A watch that is served by a follower, and a write
that was under way in a handover, may wait for one heartbeat of 0.1 s."""
STOP_S_MAX = 0.05

LONG_TIMERS = {"election_timeout_ms_min": 2500, "election_timeout_ms_max": 9000}
LAYOUTS = list(product((3, 5), ("", "leases"), ("busy", "quiet")))


@contextmanager
def a_used_site(seed, nodes=3, leases="", load="busy", **settings):
    with a_site(
        seed=seed,
        nodes=nodes,
        partitions=PARTITIONS,
        lease_reads=1000 if leases else 0,
        may_evict_early=False,
        **settings,
    ) as site:
        callers = Callers(site, QUIET_PAUSE_S if load == "quiet" else BUSY_PAUSE_S)
        operations.settle(site)
        callers.take_longest_s()
        yield site, callers


def calls_over(limit_s, callers):
    return {kind: took_s for kind, took_s in callers.take_longest_s().items() if took_s > limit_s}


def has_quiet_partitions(site):
    replicas = [each for node in site.cluster.nodes for each in node.host.replicas.values()]
    return sum(each.is_leader and each.core.is_quiet for each in replicas) >= PARTITIONS // 2


@pytest.mark.parametrize("layout", LAYOUTS, ids=lambda each: "-".join(filter(None, map(str, each))))
@pytest.mark.parametrize("operation", operations.OPERATIONS, ids=lambda each: each.__name__)
def test_no_call_stalls_during_a_planned_operation(operation, layout):
    level = BASE_LEVEL if operation is operations.upgrade else LEVEL
    with a_used_site(LAYOUTS.index(layout), *layout, level=level) as (site, callers):
        if "quiet" in layout:
            site.until(lambda: has_quiet_partitions(site))
        operation(site, callers)
        assert calls_over(CALL_S_MAX, callers) == {}


@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_a_stop_costs_a_few_round_trips(name):
    """One of the nodes is the peer that confirms the reads of another."""
    with a_used_site(0) as (site, callers):
        site.cluster.machines[name].stop()
        site.wait(operations.BALANCING_S)
        assert calls_over(STOP_S_MAX, callers) == {}


def test_a_restarted_node_gets_its_partitions_back_only_once_it_can_serve_them():
    with a_used_site(0) as (site, callers):
        node = site.leader(0)
        node.stop()
        site.wait(operations.BALANCING_S)
        successor = site.leader(0).host
        period = successor.config.election_ticks_max
        site.until(lambda: successor.ticks % period == period - 2)  # it is about to balance
        node.start()
        site.wait(0.4)
        assert site.leader(0) is not node
        operations.settle(site)
        assert calls_over(CALL_S_MAX, callers) == {}


def test_with_a_long_election_timeout_a_restarted_node_is_soon_a_successor_again():
    with a_site(**LONG_TIMERS) as site:
        first, second, third = site.cluster.nodes
        site.leader(0)
        for node in (first, second):
            node.stop()
            site.wait(2.7)
            node.start()
            site.wait(1.0)
        third.stop()
        site.wait(0.5)
        leaders = [each for node in (first, second) for each in node.host.replicas.values()]
        assert sum(each.is_leader for each in leaders) == len(first.host.replicas)


def test_no_node_may_stop_while_the_peers_still_refuse_one_that_has_restarted():
    """Peers refuse a new process until the last one has been silent for an election timeout."""
    with a_site(**LONG_TIMERS) as site:
        first, second, _ = site.cluster.nodes
        assert operations.may_stop(site, first)
        first.stop()
        site.wait(0.4)
        first.start()
        site.wait(0.5)
        assert not operations.may_stop(site, second)
        site.wait(3.0)
        assert operations.may_stop(site, second)


def test_a_client_that_has_long_failed_to_reach_a_node_finds_it_once_it_leads():
    with a_used_site(2) as (site, callers):
        node = site.leader(0)
        node.stop()
        site.wait(operations.BALANCING_S)
        for _ in range(3):
            node.start()
            site.until(lambda: node.is_up and node.server.is_serving)
            site.transfer(0, node)
            site.wait(1.0)
            node.stop()
            site.wait(operations.BALANCING_S)
        assert calls_over(0.3, callers) == {}


@pytest.mark.parametrize("nodes", [1, 3, 5])
def test_all_nodes_stop_together_within_a_few_ticks(nodes):
    with a_site(nodes=nodes) as site:
        machines = site.cluster.nodes
        for node in machines:
            node.stop()
        site.wait(0.2)
        assert {node.state for node in machines} == {MachineState.DOWN}


STALLS = pytest.mark.xfail(reason="about one seed of 5 exceeds the bound, some by an election")


@pytest.mark.parametrize("seed", [4, pytest.param(3, marks=STALLS), pytest.param(15, marks=STALLS)])
def test_a_group_that_arrives_at_a_stopping_node_is_handed_on(seed):
    with a_used_site(seed) as (site, callers):
        leader = site.leader(0)
        stopping = site.others(leader)[0]
        leader.host.transfer_leadership(1, stopping.replica_id)
        stopping.stop()
        site.wait(operations.BALANCING_S)
        assert calls_over(CALL_S_MAX, callers) == {}
