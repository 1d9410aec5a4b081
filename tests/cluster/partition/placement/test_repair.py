"""Repair: when the planner replaces the replicas of a silent node, and when it does not."""

import pytest

from kvstore.cluster.ids import ReplicaId, replica_of
from kvstore.cluster.partition.meta import Move
from kvstore.cluster.partition.planner import plan
from kvstore.cluster.partition.planner_state import NodeObservation
from kvstore.codec.routing import hash64
from tests.cluster.partition.elastic import SETTINGS, elastic, loads, settled

DEAD_S = int(SETTINGS.replace_after_s) + 1
TWO = ReplicaId(2)


def test_a_node_that_is_silent_for_long_is_replaced() -> None:
    cluster = settled(elastic(5, 20))
    cluster.fail(TWO, silent_s=DEAD_S)
    cluster.converge()
    assert loads(cluster) == {1: 15, 2: 0, 3: 15, 4: 15, 5: 15}
    assert 12 <= len(cluster.moves) <= 14  # the last moves may leave little choice


def test_a_node_that_only_restarts_is_not_replaced() -> None:
    """If it were considered dead, its replicas would be gone when it returns (consul#8118)."""
    cluster = settled(elastic(5))
    cluster.fail(TWO, silent_s=DEAD_S - 2)
    assert cluster.converge().waiting == {
        TWO: "it is unreachable; after 1800 s its partitions move to other nodes"
    }
    assert cluster.moves == []


def test_no_move_is_promised_without_a_spare_node() -> None:
    cluster = settled(elastic(3))
    cluster.fail(TWO, silent_s=DEAD_S - 2)
    assert cluster.converge().waiting[TWO].endswith("start it again, or add a node")


def test_while_two_nodes_are_silent_at_once_nothing_is_replaced() -> None:
    cluster = settled(elastic(7, 14))
    cluster.fail(2, silent_s=DEAD_S)
    cluster.fail(5, silent_s=21)
    waiting = cluster.converge().waiting
    assert waiting[TWO] == waiting[ReplicaId(5)]
    assert waiting[TWO].startswith("n2, n5 are unreachable at once, which looks like a network")
    assert cluster.moves == []
    del cluster.silent_s[ReplicaId(5)]
    cluster.converge()
    assert loads(cluster)[TWO] == 0


def test_an_already_replaced_dead_node_does_not_block_the_next_repair() -> None:
    cluster = settled(elastic(7, 14))
    cluster.fail(2, silent_s=DEAD_S)
    cluster.converge()
    cluster.fail(5, silent_s=DEAD_S)
    cluster.converge()
    assert loads(cluster)[TWO] == loads(cluster)[ReplicaId(5)] == 0


def test_a_dead_node_that_returns_gets_its_share_again() -> None:
    cluster = settled(elastic(5, 20))
    cluster.fail(2, silent_s=DEAD_S)
    cluster.converge()
    cluster.heal()
    cluster.converge()
    assert set(loads(cluster).values()) == {12}


def test_the_plan_reports_when_no_node_can_take_a_replica() -> None:
    """A line in a log would not be enough (scylladb#19504)."""
    cluster = settled(elastic(3))
    cluster.fail(2, silent_s=DEAD_S)
    assert cluster.converge().waiting == {TWO: "no other node can take partition 0"}
    newcomer = cluster.join("newcomer")
    cluster.free_bytes[newcomer] = 0
    assert cluster.converge().waiting[TWO] == "no other node has space for partition 0"
    cluster.free_bytes.clear()
    assert cluster.converge().waiting == {}
    assert loads(cluster) == {1: 16, 2: 0, 3: 16, newcomer: 16}


def test_a_node_that_has_not_reported_its_free_space_gets_nothing_yet() -> None:
    cluster = settled(elastic(4))
    cluster.drain(TWO)
    nodes = {replica: NodeObservation(0) for replica in cluster.map.members}
    planned = plan(cluster.map, nodes, cluster.group_reports(), SETTINGS, hash64)
    assert not [command for command in planned.commands if isinstance(command, Move)]
    assert planned.waiting[TWO].startswith("no other node has reported free space for partition")


def test_a_group_keeps_its_voter_count_while_a_dead_replica_is_replaced() -> None:
    """Removing it first would leave two voters, and one more failure would stop the group for days
    (pd#6559, pd#9304)."""
    cluster = settled(elastic(4, 1))
    group = cluster.first_group
    cluster.fail(cluster.map.partitions[0].replicas[1], silent_s=DEAD_S)
    while cluster.map.partitions[0].is_moving or not cluster.moves:
        cluster.step()
        assert len(cluster.groups[group].voters) == 3
    assert cluster.leader_of(group) is not None


def test_a_new_incarnation_that_dies_before_it_has_caught_up_is_replaced() -> None:
    cluster = settled(elastic(5, 20))
    new = cluster.wipe(TWO)
    cluster.fail(new, silent_s=DEAD_S)
    cluster.converge()
    assert loads(cluster)[new] == 0


@pytest.mark.parametrize("replication_factor", [1, 2])
def test_a_partition_without_a_majority_is_left_alone(replication_factor: int) -> None:
    """No surviving replica is known to have all acknowledged writes."""
    cluster = settled(elastic(5, 20, replication_factor))
    cluster.fail(2, silent_s=DEAD_S)
    assert cluster.converge().waiting[TWO].endswith("has no leader")
    assert cluster.moves == []


def test_repair_comes_before_balance() -> None:
    cluster = settled(elastic(6, 24))
    cluster.join("newcomer")
    cluster.fail(2, silent_s=DEAD_S)
    commands = [command for _ in range(3) for command in cluster.step().commands]
    sources = {command.old & 0xFFFFFFFF for command in commands if isinstance(command, Move)}
    assert sources == {TWO}


def test_no_partition_moves_for_balance_while_a_dead_node_has_replicas() -> None:
    cluster = settled(elastic(12, 48))
    for number in range(6):
        cluster.join(f"newcomer-{number}")
    cluster.fail(TWO, silent_s=DEAD_S)
    for _ in range(3):
        cluster.step()
    assert any(TWO in info.replicas for info in cluster.map.partitions)
    assert {replica_of(move.old) for move in cluster.moves} == {TWO}
