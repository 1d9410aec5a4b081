"""Draining one or several nodes, and the check that reports at once why a drain is impossible."""

import pytest

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.partition.drain import check_drain, leaderless_partition
from kvstore.cluster.partition.meta import RemoveNode
from kvstore.cluster.partition.planner_state import NodeObservation
from tests.cluster.partition.elastic import MIB, SETTINGS, elastic, loads, settled

ONE, TWO, THREE = map(ReplicaId, (1, 2, 3))


def test_a_drained_node_ends_with_nothing_and_can_be_removed() -> None:
    cluster = settled(elastic(5, 20))
    assert cluster.check_drain(TWO) == ""
    cluster.drain(TWO)
    assert cluster.converge().waiting == {}
    assert loads(cluster) == {1: 15, 2: 0, 3: 15, 4: 15, 5: 15}
    assert TWO not in cluster.map.voters
    cluster.change(RemoveNode(NodeId("n2"), TWO))


def test_a_node_that_joins_during_a_drain_takes_over_the_drained_share() -> None:
    """Drained while the new one joins: each partition moves once."""
    cluster = settled(elastic(4, 16))
    newcomer = cluster.join("newcomer")
    cluster.drain(TWO)
    cluster.converge()
    assert loads(cluster) == {1: 12, 2: 0, 3: 12, 4: 12, newcomer: 12}
    assert len(cluster.moves) <= 12 + 3


def test_six_nodes_shrink_to_three() -> None:
    cluster = settled(elastic(6))
    for number in (4, 5, 6):
        assert cluster.check_drain(ReplicaId(number)) == ""
        cluster.drain(ReplicaId(number))
    cluster.converge()
    assert loads(cluster) == {1: 16, 2: 16, 3: 16, 4: 0, 5: 0, 6: 0}
    assert cluster.map.voters == (1, 2, 3)


def test_a_drain_moves_partitions_that_have_only_one_replica() -> None:
    cluster = settled(elastic(2, 4, 1))
    cluster.drain(TWO)
    cluster.converge()
    assert loads(cluster) == {1: 4, 2: 0}


def test_draining_two_dead_nodes_moves_only_the_partitions_that_have_a_quorum() -> None:
    """An operator requests the drain. Partitions without a quorum are reported (omicron#8239)."""
    cluster = settled(elastic(7, 35))
    cluster.fail(2, 3, silent_s=9999)
    lost = [info.partition for info in cluster.map.partitions if {TWO, THREE} <= set(info.replicas)]
    assert leaderless_partition(cluster.map, TWO, cluster.group_reports()) == lost[0]
    cluster.drain(TWO)
    cluster.drain(THREE)
    assert "has no leader" in cluster.converge().waiting[TWO]
    assert list(cluster.map.partitions_of(TWO)) == lost


@pytest.mark.parametrize(
    ("nodes", "replication_factor", "reason"),
    [
        (3, 3, "3 replicas of each partition need 3 nodes, and 2 would be left. Add a node"),
        (1, 1, "1 replicas of each partition need 1 nodes, and 0 would be left"),
        (4, 3, ""),
    ],
)
def test_a_drain_is_refused_if_too_few_nodes_would_be_left(
    nodes: int, replication_factor: int, reason: str
) -> None:
    cluster = settled(elastic(nodes, 4, replication_factor))
    assert reason in cluster.check_drain(ONE)
    assert bool(reason) == bool(cluster.check_drain(ONE))


def test_a_node_without_partitions_can_always_be_drained() -> None:
    cluster = settled(elastic(1))
    newcomer = cluster.join("newcomer")
    assert cluster.check_drain(newcomer) == ""


def test_a_dead_node_with_the_last_copy_is_not_drained() -> None:
    cluster = settled(elastic(4, 4, 1))
    cluster.fail(2)
    assert "n2 is unreachable, and partition" in cluster.check_drain(TWO)
    assert "may be the last copy" in cluster.check_drain(TWO)


def test_a_drain_needs_space_for_the_partitions_of_all_draining_nodes() -> None:
    """One alone would fit (cockroach#35156)."""
    cluster = settled(elastic(6, 12))  # each holds 6 partitions
    cluster.free_bytes = dict.fromkeys(cluster.map.members, SETTINGS.reserve_bytes + 2 * MIB)
    assert cluster.check_drain(TWO) == ""
    cluster.drain(TWO)
    assert cluster.check_drain(THREE).startswith("no other node has space for partition")
    cluster.fail(1, 4, 5, 6)
    assert "too few nodes are reachable" in cluster.check_drain(TWO)


def test_an_unknown_node_is_not_drained() -> None:
    cluster = elastic(3)
    nodes, groups = cluster.node_reports(), cluster.group_reports()
    message = check_drain(cluster.map, NodeId("n9"), nodes, groups, SETTINGS)
    assert message == "the cluster has no node n9"


def test_a_node_that_has_not_reported_its_free_space_does_not_block_a_drain() -> None:
    """It has just joined, to take over what another one has."""
    cluster = settled(elastic(3))
    cluster.join("newcomer")
    nodes = {
        replica: NodeObservation(known.silent_s)
        for replica, known in cluster.node_reports().items()
    }
    assert not check_drain(cluster.map, NodeId("n2"), nodes, cluster.group_reports(), SETTINGS)
