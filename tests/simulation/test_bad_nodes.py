"""What leaders, the status and readiness do about a node that loses packets, freezes or is cut."""

import asyncio
from itertools import permutations

import pytest

from kvstore import KVStoreError
from kvstore.client.admin.health import summarize_health
from kvstore.proof.simulation.node import SimulatedNode
from tests.simulation.clusters import PARTITIONS
from tests.simulation.stage import Program, Stage, a_stage, key_in


def leads(node: SimulatedNode) -> int:
    return sum(replica.is_leader for group, replica in node.host.replicas.items() if group)


def terms(stage: Stage) -> list[int]:
    return [each.core.term for node in stage.cluster.nodes for each in node.host.replicas.values()]


def write_in_bulk(program: Program, bytes_per_s: int) -> None:
    async def write(key: str) -> None:
        value = program.kernel.random(key).randbytes(bytes_per_s // PARTITIONS // 4)
        while True:
            pause = asyncio.ensure_future(asyncio.sleep(0.25))
            try:
                await program.kv.put(key, value)
            except KVStoreError:
                continue
            await pause

    for partition in range(PARTITIONS):
        program.start(write(key_in(partition)))


def serve_local_clients(stage: Stage) -> None:
    """Adds 5 MB/s to the traffic of each node that uses no link, as a gateway beside it does."""
    for node in stage.cluster.nodes:
        for side in stage.cluster.network.interfaces(node.name):
            side.passed_bytes += 500_000
    stage.cluster.kernel.schedule_after(0.1, lambda: serve_local_clients(stage))


@pytest.mark.parametrize("load", [pytest.param("writes", marks=pytest.mark.chaos), "local clients"])
def test_a_busy_node_that_loses_packets_is_named_and_leads_nothing(load: str) -> None:
    with a_stage(commit_log_segment_bytes=8 << 20) as stage:
        operator, victim = stage.program(), stage.leader(0)
        if load == "writes":
            write_in_bulk(stage.program(), 5_000_000)
        else:
            serve_local_clients(stage)
        stage.wait(2)
        for other in stage.others(victim):
            stage.cluster.network.impair((other.name, victim.name), packet_loss=0.2)
        stage.wait(30)
        assert not leads(victim)
        assert operator.run(operator.kv.status()).badly_linked_nodes == (victim.name,)


@pytest.mark.chaos
def test_a_node_whose_thin_link_is_full_of_its_own_traffic_keeps_its_leaders() -> None:
    with a_stage(commit_log_segment_bytes=8 << 20) as stage:
        before = terms(stage)
        stage.cluster.network.throttle(stage.leader(0).name, 500_000)
        write_in_bulk(stage.program(), 600_000)
        stage.wait(60)
        assert terms(stage) == before


@pytest.mark.parametrize("freezes", [6, pytest.param(60, marks=pytest.mark.chaos)])
def test_a_node_that_keeps_freezing_is_named_and_stops_getting_leaders(freezes: int) -> None:
    with a_stage() as stage:
        operator, victim = stage.program(), stage.leader(0)
        returns = 0
        for _ in range(freezes):
            victim.pause()
            stage.wait(2)
            victim.resume()
            stage.wait(3)
            returns += bool(leads(victim))
        assert returns == 2
        status = operator.run(operator.kv.status())
        assert status.is_degraded
        assert f"the process or network of {victim.name} is" in summarize_health(status).sentence
        stage.wait(10)
        assert leads(victim)
        assert not operator.run(operator.kv.status()).is_degraded


@pytest.mark.parametrize(("end", "rounds"), [(SimulatedNode.stop, 3), (SimulatedNode.kill, 2)])
def test_rolling_restarts_delay_the_return_of_no_leader(end, rounds: int) -> None:
    with a_stage() as stage:
        operator = stage.program()
        for node in [*stage.cluster.nodes] * rounds:
            before = leads(node)
            end(node)
            stage.wait(3)
            assert not node.is_up
            node.start()
            stage.wait(3)
            assert leads(node) == before > 0
        assert not operator.run(operator.kv.status()).is_degraded


def test_the_peers_of_a_badly_connected_node_keep_knowing_their_leaders() -> None:
    with a_stage(nodes=5, partitions=20) as stage:
        bad, bridge, *far = stage.cluster.nodes
        for link in permutations([node.name for node in (bad, *far)], 2):
            if bad.name in link:
                stage.cluster.network.cut(*link)
        stage.wait(15)
        assert not leads(bad)
        for node in (bridge, *far):
            assert all(replica.leader for replica in node.host.replicas.values())
        settled = terms(stage)
        stage.wait(15)
        assert terms(stage) == settled


def cut_between(stage: Stage, one: SimulatedNode, other: SimulatedNode) -> None:
    for link in permutations([one.name, other.name]):
        stage.cluster.network.cut(*link)


def test_a_pause_once_a_minute_delays_the_return_of_no_leader():
    with a_stage() as stage:
        victim = stage.leader(0)
        for _ in range(4):
            victim.pause()
            stage.wait(2)
            victim.resume()
            stage.wait(3)
            assert leads(victim)
            stage.wait(55)


def test_a_node_that_has_come_back_is_not_taken_for_cut_off():
    with a_stage() as stage:
        node, judge, third = stage.cluster.nodes
        me, voters = node.host.links.me, judge.host.replicas[0].voters
        stage.wait(4)
        node.pause()
        stage.wait(5)
        node.resume()
        stage.until(lambda: judge.host.contacts.is_alive(me))
        assert judge.host.links.is_cut(me, third.host.links.me), "the third node's report is old"
        assert not judge.host.links.count_cuts(voters).get(me)


def test_gathered_leaders_stay_although_one_of_their_links_is_cut():
    with a_stage() as stage:
        operator, (chosen, _, far) = stage.program(), stage.cluster.nodes
        operator.run(operator.kv.gather_leaders(chosen.name))
        cut_between(stage, chosen, far)
        stage.wait(20)
        assert leads(chosen) == PARTITIONS


def test_a_group_that_a_peer_keeps_returning_is_handed_over_ever_more_rarely():
    with a_stage() as stage:
        one, bridge, other = stage.cluster.nodes
        bridge.host.links.count_cuts = lambda voters: {}
        cut_between(stage, one, other)
        before = max(terms(stage))
        stage.wait(90)
        assert 2 <= max(terms(stage)) - before <= 10


def test_links_that_are_only_full_are_not_reported_as_lossy():
    with a_stage(commit_log_segment_bytes=8 << 20) as stage:
        # Links that fill this suddenly may cost an election, which is not this test's subject.
        stage.cluster.step_downs.on_step_down = lambda *_: None
        for node in stage.cluster.nodes:
            stage.cluster.network.throttle(node.name, 125_000)
        write_in_bulk(stage.program(), 1_600_000)
        stage.wait(40)
        links = [
            link for node in stage.cluster.nodes for link in node.running._fitness_guard.links()
        ]
        assert any(link.stalled_share > 0.2 for link in links)
        assert "lossy" not in [link.fault for link in links]
