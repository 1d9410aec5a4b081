"""The status describes nodes that are too slow to respond in the usual time."""

import pytest

from kvstore import Unavailable
from kvstore.cli.admin.nodes import unsettled_reasons
from tests.simulation.slow_nodes.trial import keys_of, write_in_turn
from tests.simulation.stage import a_stage
from tests.simulation.survival.operator import an_operator


def delay_responses(site, program, machines, delay_s):
    for machine in machines:
        site.cluster.network.impair((machine.name, program.name), added_delay_s=delay_s)


def test_peers_name_the_trouble_of_a_node_that_responds_too_late():
    with an_operator("abc", commit_log_segment_bytes=1 << 20) as operator:
        site, writer = operator.site, operator.site.program()
        operator.settle()
        writer.start(write_in_turn(writer.kv, keys_of(4), pause_s=0.02))
        site.machines[1].cpu.share = 0.01
        site.wait(8)
        delay_responses(site, operator.admin, site.machines[1:2], 60)
        slow = operator.status().nodes[1]
        assert (slow.is_reachable, slow.is_heard) == (False, True)
        assert slow.unfit_reason.startswith("it is short of CPU")


def test_nodes_that_are_all_slow_are_not_called_unreachable_and_respond_if_given_time():
    with an_operator("abc") as operator:
        operator.settle()
        delay_responses(operator.site, operator.admin, operator.site.machines, 3)
        with pytest.raises(Unavailable, match="may be overloaded or paused; try a longer timeout"):
            operator.admin.run(operator.kv.status(timeout_s=2))
        assert operator.status().is_healthy


def test_an_unsettled_cluster_always_says_what_it_waits_for():
    with an_operator("abc") as operator:
        operator.settle()
        follower = next(
            m for m in operator.site.machines if m.name != operator.status().meta.leader
        )
        follower.kill()
        operator.site.wait(3)
        operator.join("d")
        for _ in range(30):
            operator.site.wait(0.2)
            status = operator.status()
            assert unsettled_reasons(status, status.shape)
        reasons = unsettled_reasons(status, status.shape)
        assert reasons == [
            f"{follower.name}: partition 0 moves to n4 once {follower.name} responds"
        ]
        follower.start()
        status = operator.settle()
        assert (unsettled_reasons(status, status.shape), status.shape.nodes["n4"].partitions) == (
            [],
            3,
        )


def test_a_handover_is_not_reported_as_a_lost_majority_but_a_real_loss_is():
    with an_operator("abc") as operator:
        site, status = operator.site, operator.settle()
        machines = {machine.name: machine for machine in site.machines}
        for number in range(200):
            before = status.partitions[number % len(status.partitions)]
            successor = next(node for node in status.nodes if node.node_id != before.leader)
            leader = machines[before.leader]
            leader.loop.call_soon(leader.host.transfer_leadership, before.group, successor.replica)
            site.wait(number % 10 * 0.0005)
            assert operator.status().survival.unavailable == ()
            site.wait(0.05)
            status = operator.status()
        for machine in site.machines[1:]:
            machine.kill()
        assert len(operator.status().survival.unavailable) == 1 + len(status.partitions)


def test_a_heartbeat_that_is_slower_than_the_election_timeout_of_a_peer_is_named():
    with a_stage() as stage:
        stage.cluster.step_downs.on_step_down = lambda *_: None  # its peers depose n3
        node = stage.cluster.machines["n3"]
        timers = {"election_timeout_ms_min": 3000, "election_timeout_ms_max": 6000}
        node.settings = node.settings.model_copy(update={"heartbeat_ms": 1000, **timers})
        node.kill()
        node.start()
        stage.wait(15.0)
        program = stage.program()
        problems = {link.problem for link in program.run(program.kv.status()).links if link.fault}
        stage.cluster.network.cut("n3", "n1")
        stage.wait(5.0)
        links = program.run(program.kv.status()).links
    assert [each.fault for each in links if (each.sender, each.receiver) == ("n3", "n1")] == ["cut"]
    symptom = "sends heartbeats 1.0 s apart, but the receiver's election timeout begins at 0.6 s"
    assert problems == {f"n3 -> n1 {symptom}", f"n3 -> n2 {symptom}"}
