"""The answers of `kvstore node ok-to-stop` are tested by acting on them."""

import asyncio
from contextlib import suppress
from itertools import count

import pytest

from kvstore import InvalidArgument, KVStoreError
from kvstore.cli.admin.status_summary import problems
from kvstore.client.admin.catching_up import wait_caught_up
from kvstore.client.admin.health import describe_missing_zones, describe_survival
from kvstore.client.admin.stopping import StopCheck
from kvstore.server.metrics.survival import count_at_risk
from tests.simulation.survival.operator import an_operator

LAYOUTS = "abc", "aabc", "aabb", "aaabc", "aabbc"
SEEDS = [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 3)) for seed in range(200)]


async def write_steadily(kv):
    for number in count():
        with suppress(KVStoreError):
            await kv.put(f"key/{number % 40}", bytes(2000), timeout_s=1)
        await asyncio.sleep(0.2)


def begin_a_change(operator, random):
    machines, kv = operator.site.machines, operator.kv
    change = random.choice(["join", "drain", "replicas", "replicas", "crash"])
    with suppress(KVStoreError):  # such as too few nodes
        if change == "join":
            operator.join(random.choice("abc"))
        elif change == "drain":
            operator.admin.run(kv.reshape("drain", random.choice(machines).name))
        elif change == "replicas":
            operator.admin.run(kv.configure(replicas=random.choice([1, 2, 3, 3, 5])))
        else:
            random.choice(machines).kill()


def ask_at_random(operator, random):
    """Asks about a node, two nodes or a zone. Returns None if the cluster gives no answer."""
    chosen = random.sample(operator.site.machines, random.choice([1, 2]))
    with suppress(KVStoreError):  # such as for a node that has not joined yet
        if random.random() < 1 / 3:
            return operator.ask(zones=[chosen[0].settings.zone])
        return operator.ask(*(each.name for each in chosen))


def stop_and_probe(operator, verdict):
    for name in verdict.nodes:
        operator.site.cluster.machines[name].kill()
    return operator.groups_that_refuse_writes()


@pytest.mark.parametrize("seed", SEEDS)
def test_a_yes_is_always_true_and_a_no_is_true_on_a_settled_cluster(seed):
    with an_operator(LAYOUTS[seed % len(LAYOUTS)], seed) as operator:
        site, random = operator.site, operator.site.cluster.kernel.random("questions")
        writer = site.program()
        writer.start(write_steadily(writer.kv))
        for _ in range(5):
            begin_a_change(operator, random)
            for _ in range(2):  # after a first yes, the second question finds nodes down
                site.wait(random.expovariate(2))
                if (verdict := ask_at_random(operator, random)) and verdict.is_ok:
                    assert stop_and_probe(operator, verdict) == (), verdict
            site.start()
            site.wait(random.expovariate(1))
        operator.settle()
        verdict = ask_at_random(operator, random)
        assert stop_and_probe(operator, verdict) == verdict.groups, verdict


def at_risk(operator, loss, avoidable):
    nodes = operator.site.cluster.nodes
    return sum(count_at_risk(each.running.metric_sources)[loss, avoidable] for each in nodes)


def test_a_fourth_node_leaves_the_cluster_safe_from_the_loss_of_each_zone():
    with an_operator("abc") as operator:
        operator.join("a")
        for zone in "abc":
            assert describe_survival(operator.settle()).endswith("of any one node or zone")
            assert at_risk(operator, "zone", "true") == at_risk(operator, "node", "true") == 0
            verdict = operator.ask(zones=[zone])
            assert verdict.is_ok
            assert stop_and_probe(operator, verdict) == ()
            operator.site.start()


def test_an_exposed_zone_is_reported_but_does_not_fail_the_check():
    with an_operator("aab") as operator:
        status = operator.settle()
        assert describe_survival(status) == (
            "survives the loss of any one node, but not of zone a (4 partitions and the meta group)"
        )
        assert [*problems(status)] == []
        assert at_risk(operator, "zone", "false") == 5
        with pytest.raises(InvalidArgument, match="no zone 'c' in this cluster; it has a, b"):
            operator.ask(zones="c")


def test_a_node_without_a_zone_may_stop_with_any_zone():
    with an_operator([*"aabb", ""]) as operator:
        status = operator.settle()
        assert status.survival.critical_zones.keys() == {"a", "b"}
        assert [*describe_missing_zones(status)] == [
            "the zone of n5 is unknown, and could be the one that fails: restart it with --zone"
        ]
        verdict = operator.ask(zones="a")
        assert "n5 has no zone, and may stop too: restart it with --zone" in verdict.reasons
        operator.site.machines[4].kill()
        assert stop_and_probe(operator, verdict) == verdict.groups


def test_a_node_that_is_short_of_space_is_not_counted_on():
    with an_operator("abc", disk_reserve_bytes=1 << 20) as operator:
        operator.settle()
        files = operator.site.machines[2].files
        files.capacity_bytes = files.used_bytes + (900 << 10)
        operator.site.wait(5)
        assert operator.status().survival.critical_nodes.keys() == {"n1", "n2"}
        assert operator.ask("n1").reasons == ("n3 is short of disk space",)


def test_a_wait_says_why_and_ends_once_the_last_restarted_node_is_back():
    with an_operator("abc") as operator:
        operator.settle()
        operator.site.machines[0].kill()
        reasons = []
        wait = operator.admin.start(StopCheck(["n2"]).wait(operator.kv, reasons.append))
        operator.site.wait(8)
        assert reasons[-1] == (
            "not ok to stop n2: 4 partitions and the meta group would have no majority"
            " (partitions: 0 1 2 3); no response from n1"
        )
        assert at_risk(operator, "node", "true") == 5
        assert operator.ask("n1").is_ok
        operator.site.start()
        assert stop_and_probe(operator, operator.site.result(wait)) == ()


def test_the_only_node_that_reaches_both_others_must_stay():
    with an_operator("abc") as operator:
        operator.admin.run(operator.kv.gather_leaders("n1"))
        operator.settle()
        for ends in (("n2", "n3"), ("n3", "n2")):
            operator.site.cluster.network.cut(*ends)
        operator.site.wait(15)
        verdict = operator.ask("n1")
        assert stop_and_probe(operator, verdict) == verdict.groups == (0, 1, 2, 3, 4)


def test_status_waits_for_replicas_that_are_being_added():
    with an_operator("abc", replicas=1) as operator:
        operator.settle()
        operator.admin.run(operator.kv.configure(replicas=3))
        assert [*problems(operator.status())] == ["4 partitions have fewer than 3 replicas so far"]
        status = operator.admin.run(wait_caught_up(operator.kv.status, lambda _reason: None))
        assert [*problems(status)] == []
        operator.site.machines[0].kill()
        assert operator.groups_that_refuse_writes() == ()
