"""The meta group's voters: three or five, in different zones, changed one at a time."""

from dataclasses import replace

import pytest

from kvstore.cluster.ids import META_GROUP, ReplicaId
from kvstore.cluster.partition.meta import SetMetaVoters
from tests.cluster.partition.elastic import ElasticCluster, elastic, settled
from tests.cluster.partition.maps import levelled, map_of


@pytest.mark.parametrize(
    ("nodes", "voters"), [(1, 1), (2, 2), (3, 3), (4, 3), (5, 5), (6, 5), (20, 5)]
)
def test_a_meta_group_in_which_all_nodes_vote_shrinks_to_at_most_five_voters(
    nodes: int, voters: int
) -> None:
    cluster = ElasticCluster(levelled(map_of(nodes, 1)))
    cluster.converge()
    assert len(cluster.map.voters) == voters
    assert len(cluster.commands) == nodes - voters


def test_voters_are_added_as_nodes_join() -> None:
    cluster = settled(elastic(1))
    counts = []
    for number in range(2, 8):
        cluster.join(f"x{number}")
        cluster.converge()
        counts.append(len(cluster.map.voters))
    assert counts == [1, 3, 3, 5, 5, 5]


def test_the_next_voter_change_waits_until_the_group_has_applied_the_last() -> None:
    cluster = ElasticCluster(levelled(map_of(9, 1)))
    (command,) = cluster.plan().commands
    assert command == SetMetaVoters(tuple(map(ReplicaId, range(1, 9))))
    cluster.change(command)
    assert cluster.plan().commands == ()
    cluster.converge()


def test_a_voter_that_is_drained_gives_its_vote_to_another() -> None:
    cluster = settled(elastic(4))
    cluster.drain(ReplicaId(2))
    cluster.converge()
    assert cluster.map.voters == (1, 3, 4)


def test_a_dead_voter_is_replaced_when_a_node_joins() -> None:
    """Without it, the next to fail would stop the group."""
    cluster = settled(elastic(3))
    cluster.fail(2, silent_s=9999)
    cluster.converge()
    assert cluster.map.voters == (1, 2, 3)
    newcomer = cluster.join("newcomer")
    cluster.converge()
    assert cluster.map.voters == (1, 3, newcomer)


def test_a_newcomer_replaces_a_silent_voter_before_the_group_grows() -> None:
    """Four voters of which one is dead would stop with the newcomer. Three do not."""
    cluster = settled(elastic(3))
    cluster.fail(2, silent_s=21)
    newcomers = [cluster.join("x4"), cluster.join("x5")]
    cluster.commands.clear()
    cluster.converge()
    changes = [each.voters for each in cluster.commands if isinstance(each, SetMetaVoters)]
    assert changes == [(1, 3, newcomers[0])]


def test_a_silent_voter_goes_first_when_the_group_shrinks() -> None:
    """Four voters of which one is dead can spare none. The five could spare one."""
    cluster = settled(elastic(5))
    cluster.fail(4, silent_s=21)
    cluster.drain(ReplicaId(1))
    cluster.commands.clear()
    cluster.converge()
    changes = [each.voters for each in cluster.commands if isinstance(each, SetMetaVoters)]
    assert changes == [(1, 2, 3, 5), (2, 3, 5)]


def test_a_new_voter_that_dies_before_its_promotion_is_replaced() -> None:
    """Else the group would wait for it, and never change again."""
    cluster = settled(elastic(5, 1))
    cluster.drain(ReplicaId(2))
    coming = cluster.join("x6")
    other = cluster.join("x7")
    cluster.change(SetMetaVoters((*map(ReplicaId, (1, 3, 4, 5)), coming)))
    cluster.fail(coming, silent_s=21)
    cluster.converge()
    assert cluster.map.voters == (1, 3, 4, 5, other)
    assert set(cluster.groups[META_GROUP].voters) == set(cluster.map.voters)


def test_a_voter_that_dies_while_the_group_shrinks_is_replaced() -> None:
    """Two voters of which one is dead have no quorum, so the group cannot shrink to them."""
    cluster = settled(elastic(3, 1))
    cluster.change(SetMetaVoters((ReplicaId(1), ReplicaId(2))))
    cluster.fail(2, silent_s=21)
    cluster.converge()
    assert {1, 3} <= set(cluster.map.voters)
    assert set(cluster.groups[META_GROUP].voters) == set(cluster.map.voters)


def test_voters_are_spread_over_zones() -> None:
    cluster = settled(elastic(3))
    for number, zone in enumerate("aaabbc"):
        cluster.join(f"x{number}", zone)
    cluster.converge()
    for number in (1, 2, 3):
        cluster.drain(ReplicaId(number))
    cluster.converge()
    zones = [node.zone for node in cluster.map.nodes if node.replica in cluster.map.voters]
    assert sorted(zones) == ["a", "a", "b", "b", "c"]


def test_a_voter_in_a_crowded_zone_gives_its_vote_to_one_in_another() -> None:
    cluster = elastic(4)
    nodes = [replace(node, zone=zone) for node, zone in zip(cluster.map.nodes, "aabc", strict=True)]
    cluster.map = replace(cluster.map, nodes=tuple(nodes))
    cluster.converge()
    assert cluster.map.voters == (1, 3, 4)
    assert [type(command) for command in cluster.commands].count(SetMetaVoters) == 1
