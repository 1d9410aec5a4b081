"""The members of a partition are in different zones where loads allow it."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.meta import DescribeNode
from tests.cluster.partition.elastic import ElasticCluster, elastic, loads, settled


def shared(cluster: ElasticCluster) -> int:
    """How many partitions have two members in one zone."""
    zones = {node.replica: node.zone or node.replica for node in cluster.map.nodes}
    return sum(
        len({zones[replica] for replica in info.replicas}) < len(info.replicas)
        for info in cluster.map.partitions
    )


@pytest.mark.parametrize("joining", ["abc", "aabbcc", "aaabbbccc"])
@pytest.mark.parametrize("at_once", [True, False])
def test_with_equally_large_zones_no_partition_has_two_members_in_one_zone(
    joining: str, at_once: bool
) -> None:
    cluster = settled(elastic(3, 32))
    for number, zone in enumerate(joining):
        cluster.join(f"x{number}", zone)
        if not at_once:
            cluster.converge()
    cluster.converge()
    for number in (1, 2, 3):
        cluster.drain(ReplicaId(number))
    cluster.converge()
    assert shared(cluster) == 0
    held = [load for load in loads(cluster).values() if load]
    assert max(held) - min(held) <= 1


def test_partitions_are_spread_over_the_zones_of_the_founding_nodes() -> None:
    """The zones from their settings are recorded in the map before anything moves."""
    cluster = elastic(6, 32)
    cluster.node_settings = {ReplicaId(node): ("aabbcc"[node - 1], None) for node in range(1, 7)}
    described = [DescribeNode(ReplicaId(node), "aabbcc"[node - 1], 1) for node in range(1, 7)]
    assert list(cluster.plan().commands) == described
    cluster.converge()
    assert shared(cluster) == 0
    assert set(loads(cluster).values()) == {16}


@settings(max_examples=30)
@given(st.lists(st.sampled_from("ab"), min_size=4, max_size=9), st.sampled_from([3, 16]))
def test_placement_converges_to_an_even_load_in_one_or_two_zones(
    zones: list[str], partitions: int
) -> None:
    """No move is planned to a node that has the partition already: it would be refused forever."""
    cluster = elastic(len(zones), partitions)
    cluster.node_settings = {ReplicaId(node): (zone, None) for node, zone in enumerate(zones, 1)}
    cluster.converge()
    assert max(loads(cluster).values()) - min(loads(cluster).values()) <= 1


def test_a_node_that_is_started_with_another_weight_gets_another_share() -> None:
    cluster = settled(elastic(4, 20))
    cluster.node_settings = {ReplicaId(1): (None, 2)}
    cluster.converge()
    assert loads(cluster)[ReplicaId(1)] == 19
    cluster.node_settings = {ReplicaId(1): (None, 1)}
    cluster.converge()
    assert set(loads(cluster).values()) == {15}


def test_unequal_zones_do_not_unbalance_the_nodes() -> None:
    cluster = settled(elastic(3, 16))
    for number, zone in enumerate("aab"):
        cluster.join(f"x{number}", zone)
    cluster.converge()
    assert set(loads(cluster).values()) == {8}
