"""A node that is only behind holds up no move, and every move that waits has a reason."""

import pytest

from kvstore.cluster.ids import group_of
from kvstore.cluster.partition.planner import plan
from kvstore.cluster.partition.planner_state import WHOLE_CLUSTER
from kvstore.codec.routing import hash64
from tests.cluster.partition.elastic import SETTINGS, elastic, loads, settled


def with_zones(zones):
    """Returns a settled cluster whose nodes have just restarted with `zones`."""
    cluster = settled(elastic(len(zones)))
    cluster.node_settings = {replica: (zone, None) for replica, zone in enumerate(zones, 1)}
    return cluster


def test_a_new_node_gets_its_share_beside_a_node_that_is_behind():
    cluster = settled(elastic(3))
    cluster.behind = {1}
    cluster.join("n4")
    assert cluster.converge().waiting == {}
    assert loads(cluster) == {1: 12, 2: 12, 3: 12, 4: 12}


@pytest.mark.parametrize("zones", ["aabbcc", "aabb"], ids=["corrections", "swaps"])
def test_replicas_spread_over_zones_beside_a_node_that_is_behind(zones):
    cluster = with_zones(zones)
    cluster.behind = {1}
    assert cluster.converge().waiting == {}
    cluster.behind = set()
    assert not cluster.plan().commands


def test_no_move_leaves_the_majority_of_a_partition_behind():
    cluster = settled(elastic(5))
    cluster.behind = {1, 2}
    cluster.node_settings[2] = (None, 3)
    safe = [info.partition for info in cluster.map.partitions if not {1, 2} <= {*info.replicas}]
    cluster.converge()
    assert not any({1, 2} <= {*cluster.map.replicas_of(each)} for each in safe)
    assert cluster.received[2]


@pytest.mark.parametrize(
    ("trouble", "condition"),
    [
        (lambda cluster: cluster.fail(1, silent_s=5), "n1 responds"),
        (lambda cluster: cluster.fail(1, silent_s=60), "n1 responds"),
        (lambda cluster: cluster.full.add(1), "n1 can write to its disk"),
        (lambda cluster: cluster.behind.update({1, 2}), "n1 has caught up"),
    ],
    ids=["restarting", "dead", "full", "majority behind"],
)
def test_a_new_node_that_stays_empty_is_told_what_it_waits_for(trouble, condition):
    cluster = settled(elastic(3))
    trouble(cluster)
    newcomer = cluster.join("n4")
    reasons = cluster.converge().waiting.values()
    assert not cluster.map.partitions_of(newcomer)
    assert any(reason.endswith(f"moves to n4 once {condition}") for reason in reasons)


def test_a_move_of_a_partition_without_a_leader_is_listed_as_waiting():
    cluster = settled(elastic(3))
    cluster.join("n4")
    groups = cluster.group_reports()
    for info in cluster.map.partitions:
        del groups[group_of(info.partition)]
    waiting = plan(cluster.map, cluster.node_reports(), groups, SETTINGS, hash64).waiting
    assert waiting == {WHOLE_CLUSTER: "partition 0 moves to n4 once it has a leader"}


def test_a_swap_between_zones_that_waits_is_listed():
    cluster = with_zones("aaabbb")
    cluster.full = {1, 2, 3, 4, 5, 6}
    reasons = cluster.converge().waiting.values()
    assert any(reason.endswith("can write to its disk") for reason in reasons)


def test_a_node_that_is_too_far_behind_to_vote_in_the_meta_group_is_named():
    cluster = settled(elastic(4))
    spare = next(node for node in cluster.map.members if node not in cluster.map.voters)
    cluster.behind = {spare}
    cluster.drain(cluster.map.voters[0])
    assert "vote in the meta group" in cluster.converge().waiting[spare]
