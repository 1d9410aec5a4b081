"""The meta group's commands that add, change and remove nodes."""

from dataclasses import replace

import pytest

from kvstore.cluster.ids import MemberId, NodeId, PartitionId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import (
    AddNode,
    DescribeNode,
    Effect,
    MetaCommand,
    Move,
    RecordAddresses,
    RecordIncarnations,
    RemoveNode,
    ReplaceReplica,
    SetDraining,
    SetMetaVoters,
    apply,
)
from tests.cluster.partition.maps import applied, levelled, map_of

N4 = NodeId("n4")
JOIN = AddNode(N4, "10.0.0.4:7400", 44, "a", 2)
FOUR = ReplicaId(4)


def refusal(state: ClusterMap, command: MetaCommand) -> str:
    result = apply(state, command)
    assert result.state is state
    assert result.effect is Effect.REFUSED
    return result.reason


def test_a_node_joins_idempotently_as_a_meta_learner_without_partitions() -> None:
    state = applied(levelled(map_of(3, 4)), JOIN)
    node = state.node(N4)
    assert node is not None
    assert (node.replica, node.zone, node.weight, node.incarnation) == (4, "a", 2, 44)
    assert (state.partitions_of(FOUR), state.next_replica) == ((), 5)
    assert (state.members, state.voters) == ((1, 2, 3, 4), (1, 2, 3))
    assert apply(state, JOIN).effect is Effect.UNCHANGED


def test_the_zone_and_the_weight_of_a_node_may_change() -> None:
    state = applied(levelled(map_of(3, 4)), DescribeNode(ReplicaId(2), "a", 3))
    assert [(node.zone, node.weight) for node in state.nodes] == [("", 1), ("a", 3), ("", 1)]
    assert apply(state, DescribeNode(ReplicaId(2), "a", 3)).effect is Effect.UNCHANGED
    assert "weight is 0" in refusal(state, DescribeNode(ReplicaId(2), "a", 0))
    assert "replica 4 does not belong" in refusal(state, DescribeNode(FOUR, "a", 1))


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"incarnation": 45}, "another node is called n4"),
        ({"node_id": NodeId("n5")}, "node n4 already uses this data directory"),
        ({"node_id": NodeId("n5"), "incarnation": 0}, "does not send its incarnation"),
        ({"node_id": NodeId(""), "incarnation": 5}, "node_id is ''"),
        ({"node_id": NodeId("n5"), "incarnation": 5, "weight": 0}, "weight is 0"),
    ],
)
def test_a_refused_join_reports_why(changes: dict[str, object], reason: str) -> None:
    state = applied(levelled(map_of(3, 4)), JOIN)
    command: AddNode = replace(JOIN, **changes)  # type: ignore[arg-type]
    assert reason in refusal(state, command)


def test_an_empty_node_is_removed_and_its_id_is_never_reused() -> None:
    state = applied(levelled(map_of(3, 4)), JOIN, RemoveNode(N4, FOUR))
    assert state.has_replaced(FOUR)
    assert apply(state, RemoveNode(N4, FOUR)).effect is Effect.UNCHANGED
    assert applied(state, JOIN).nodes[-1].replica == 5
    assert "no node n9" in refusal(state, RemoveNode(NodeId("n9"), ReplicaId(9)))
    assert "node n4 is replica 5 by now" in refusal(applied(state, JOIN), RemoveNode(N4, FOUR))


def test_a_node_that_holds_partitions_or_votes_is_not_removed() -> None:
    state = applied(levelled(map_of(3, 4)), JOIN)
    assert "still holds 4 partitions" in refusal(state, RemoveNode(NodeId("n1"), ReplicaId(1)))
    state = applied(state, SetMetaVoters((ReplicaId(1), ReplicaId(2), FOUR)))
    assert "still votes in the meta group" in refusal(state, RemoveNode(N4, FOUR))


def test_drains_begun_one_after_another_leave_enough_nodes() -> None:
    """Each drain alone could finish, but not all of them together (cockroach#35156)."""
    state = applied(levelled(map_of(5, 4)), *(draining(number) for number in (4, 5)))
    reason = refusal(state, draining(3))
    assert "3 replicas of each partition need 3 nodes, and 2 would be left" in reason
    assert apply(state, draining(4)).effect is Effect.UNCHANGED
    assert applied(state, SetDraining(N4, False), draining(3)).nodes[2].is_draining
    assert "no node n9" in refusal(state, SetDraining(NodeId("n9"), True))


def test_an_empty_node_that_a_drain_needs_cannot_be_removed_or_drained() -> None:
    state = applied(levelled(map_of(3, 4)), JOIN, draining(1))
    for command in (RemoveNode(N4, FOUR), draining(4)):
        assert "3 replicas of each partition need 3 nodes" in refusal(state, command)
    undrained = applied(state, SetDraining(NodeId("n1"), False))
    assert applied(undrained, RemoveNode(N4, FOUR)).has_replaced(FOUR)


def draining(number: int) -> SetDraining:
    return SetDraining(NodeId(f"n{number}"), True)


def test_two_nodes_swap_their_addresses() -> None:
    state = levelled(map_of(3, 4))
    first, second = state.nodes[0].address, state.nodes[1].address
    state = applied(
        state,
        RecordAddresses({ReplicaId(1): second}),
        RecordAddresses({ReplicaId(2): first}),
    )
    assert [node.address for node in state.nodes[:2]] == [second, first]
    again = RecordAddresses({ReplicaId(1): second, ReplicaId(2): first})
    assert apply(state, again).effect is Effect.UNCHANGED
    assert "replica 9 does not belong" in refusal(state, RecordAddresses({ReplicaId(9): first}))
    assert "address is ''" in refusal(state, RecordAddresses({ReplicaId(1): ""}))


def test_a_new_incarnation_takes_over_the_vote_in_the_meta_group() -> None:
    state = applied(levelled(map_of(3, 4)), JOIN, ReplaceReplica(NodeId("n2"), ReplicaId(2), 99))
    assert state.voters == (1, 3, 5)
    learner = applied(levelled(map_of(3, 4)), JOIN, ReplaceReplica(N4, FOUR, 99))
    assert learner.voters == (1, 2, 3)


def test_a_learner_of_the_meta_group_is_not_needed_for_its_majority() -> None:
    """It may start a new incarnation, which the only voter may not."""
    alone = applied(levelled(map_of(1, 4, 1)), JOIN, RecordIncarnations({ReplicaId(1): 11}))
    assert applied(alone, ReplaceReplica(N4, ReplicaId(2), 99)).nodes[-1].replica == 3
    assert "no majority" in refusal(alone, ReplaceReplica(NodeId("n1"), ReplicaId(1), 99))
    assert alone.replicas_of(PartitionId(0)) == (1,)


def test_a_joining_member_may_start_a_new_incarnation_while_the_old_members_may_not() -> None:
    """A partition of two replicas gets a third, whose node loses its data before it has any."""
    state = applied(levelled(map_of(3, 1, 2)), JOIN)
    new = next(each for each in state.members if each not in state.replicas_of(PartitionId(0)))
    moving = applied(state, Move(PartitionId(0), MemberId(0), new))
    node = moving.replica(new)
    assert node is not None
    assert applied(moving, ReplaceReplica(node.node_id, new, 99)).replica(new) is None
    old = moving.replica(moving.replicas_of(PartitionId(0))[0])
    assert old is not None
    assert "last copy" in refusal(moving, ReplaceReplica(old.node_id, old.replica, 99))
