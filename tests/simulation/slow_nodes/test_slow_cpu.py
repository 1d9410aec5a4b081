"""Leaders leave a node that is short of CPU, and no node that is merely busy."""

from collections import Counter
from contextlib import contextmanager

import pytest

from kvstore.cli.admin.status_summary import problems
from kvstore.client.admin.health import node_state
from kvstore.cluster.links import LinkMeter
from kvstore.dashboard.page_state import _count_replicas, _node_record
from tests.simulation.slow_nodes.test_slow_disks import nothing_moves, take_a_snapshot
from tests.simulation.slow_nodes.trial import keys_of, write_in_turn
from tests.simulation.survival.operator import an_operator

PARTITIONS = 8
SHORT = 0.01
"""A share of a core that is too small for the load of these tests."""


def start_writers(operator, keys, count=3, pause_s=0.1):
    writers = [operator.site.program() for _ in range(count)]
    return [each.start(write_in_turn(each.kv, keys, pause_s)) for each in writers]


@contextmanager
def a_cluster(zones="abc"):
    with an_operator(zones, partitions=PARTITIONS, commit_log_segment_bytes=1 << 20) as operator:
        operator.settle()
        operator.site.wait(3)
        yield operator


def leads(machine):
    return sum(replica.is_leader for group, replica in machine.host.replicas.items() if group)


@pytest.mark.parametrize("victim", [0, 2])
def test_leaders_leave_evenly_and_return_when_the_cpu_is_back(victim):
    with a_cluster() as operator:
        site, machine = operator.site, operator.site.machines[victim]
        start_writers(operator, keys_of(PARTITIONS))
        machine.cpu.share = SHORT
        site.wait(12)
        status = operator.status()
        assert sorted(Counter(each.leader for each in status.partitions).values()) == [4, 4]
        assert not leads(machine)
        [problem] = problems(status)
        assert problem.startswith(f"{machine.name} should not lead: it is short of CPU")
        card = _node_record(status, status.nodes[victim], None, _count_replicas(status))
        assert node_state(status, status.nodes[victim]) == "unfit"
        assert "short of CPU" in card["notes"][0]
        assert machine.running.metric_sources.this_node.is_short_of_cpu()
        operator.admin.run(take_a_snapshot(operator.kv))
        machine.cpu.share = None
        site.wait(36)
        assert (leads(machine) > 0, [*problems(operator.status())]) == (True, [])


@pytest.mark.parametrize(
    ("seconds", "returns_max"), [(95, 1), pytest.param(600, 5, marks=pytest.mark.chaos)]
)
def test_a_node_that_is_slow_only_while_it_leads_returns_ever_more_rarely(seconds, returns_max):
    with a_cluster() as operator:
        machine, returns = operator.site.machines[0], 0
        start_writers(operator, keys_of(PARTITIONS), count=1, pause_s=0.1)
        for _ in range(seconds):
            did_lead = leads(machine)
            machine.cpu.share = SHORT if did_lead else None
            operator.site.wait(1)
            returns += leads(machine) and not did_lead
        assert 1 <= returns <= returns_max


def test_a_node_hands_over_even_if_its_successor_needs_its_vote():
    with a_cluster() as operator:
        slow, stopped, _ = operator.site.machines
        operator.site.stop(stopped)
        operator.site.wait(3)
        start_writers(operator, keys_of(PARTITIONS))
        slow.cpu.share = SHORT
        operator.site.wait(15)
        assert "short of CPU" in operator.status().nodes[0].unfit_reason
        assert not leads(slow)


def test_peers_that_send_no_figures_convict_nobody(monkeypatch):
    def without_figures(meter, peer, now_s):
        if (probe := make_probe(meter, peer, now_s)) is not None:
            probe.cpu = None
        return probe

    make_probe = LinkMeter.probe
    monkeypatch.setattr(LinkMeter, "probe", without_figures)
    with a_cluster() as operator, nothing_moves(operator):
        start_writers(operator, keys_of(PARTITIONS))
        operator.site.machines[0].cpu.share = 2 * SHORT
        operator.site.wait(10)


def a_busy_host(operator):
    start_writers(operator, keys_of(PARTITIONS))
    for machine in operator.site.machines:
        machine.cpu.share = 2 * SHORT


def gathered_leaders(operator):
    operator.admin.run(operator.kv.gather_leaders("n1"))
    operator.site.wait(2)
    start_writers(operator, keys_of(PARTITIONS), count=4, pause_s=0)


def hot_partitions(operator):
    leaders = [each.leader for each in operator.status().partitions]
    keys = [key for key, name in zip(keys_of(PARTITIONS), leaders, strict=True) if name == "n1"]
    start_writers(operator, keys, count=4, pause_s=0)


def all_grpc_callers_on_one_node(operator):
    def serve_callers():
        for _ in range(10):
            machine.cpu.charge_round(machine.loop)
        machine.loop.call_later(0.01, serve_callers)

    machine = operator.site.machines[0]
    start_writers(operator, keys_of(PARTITIONS))
    serve_callers()


@pytest.mark.parametrize(
    "load", [a_busy_host, gathered_leaders, hot_partitions, all_grpc_callers_on_one_node]
)
def test_no_leader_leaves_a_node_that_is_merely_busy(load):
    with a_cluster() as operator:
        for machine in operator.site.machines:
            machine.cpu.share = 0.1
        load(operator)
        with nothing_moves(operator):
            operator.site.wait(12)
            assert operator.site.machines[0].host.links.cpu.lag_s > 0.01


def test_no_leader_moves_for_one_long_collection():
    with a_cluster() as operator, nothing_moves(operator):
        start_writers(operator, keys_of(PARTITIONS))
        operator.site.machines[0].pause()
        operator.site.wait(0.45)
        operator.site.machines[0].resume()
        operator.site.wait(8)


def test_a_slow_start_does_not_delay_the_return_of_the_leaders():
    with a_cluster() as operator:
        machine = operator.site.machines[0]
        start_writers(operator, keys_of(PARTITIONS))
        operator.site.stop(machine)
        operator.site.wait(5)
        machine.cpu.share = SHORT
        machine.start()
        operator.site.wait(3)
        machine.cpu.share = None
        operator.site.wait(5)
        assert (leads(machine) > 0, [*problems(operator.status())]) == (True, [])
