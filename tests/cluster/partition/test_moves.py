"""The meta group's commands that move a partition from one node to another."""

from collections import Counter
from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import MemberId, NodeId, PartitionId, ReplicaId, member_of
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import (
    AddNode,
    CancelMove,
    Effect,
    EndMove,
    MetaCommand,
    Move,
    RemoveNode,
    ReplaceReplica,
    SetDraining,
    apply,
)
from tests.cluster.partition.maps import applied, later_commands, levelled, map_of, one_partition

P0 = PartitionId(0)
BEGUN = replace(one_partition(4, 4, 3, 2), epoch=6)
COMING = member_of(ReplicaId(1), 7)


def move(old: int, new: int) -> Move:
    return Move(P0, MemberId(old), ReplicaId(new))


def cancel(member: int) -> CancelMove:
    return CancelMove(P0, MemberId(member))


def end(old: int, new: int, cancelled_at: int = 0) -> EndMove:
    return EndMove(P0, MemberId(old), MemberId(new), cancelled_at)


def parts(state: ClusterMap) -> tuple[set[int], tuple[int, ...], int]:
    """Members, leaving, coming."""
    info = state.partitions[0]
    return set(info.members), info.leaving, info.coming


def refusal(state: ClusterMap, command: MetaCommand) -> str:
    result = apply(state, command)
    assert result.state is state
    assert result.effect is Effect.REFUSED
    return result.reason


def test_a_move_replaces_a_member_with_another_node() -> None:
    moving = applied(BEGUN, move(3, 1))
    assert parts(moving) == ({4, 2, COMING}, (3,), COMING)
    assert moving.partitions_of(ReplicaId(3)) == moving.partitions_of(ReplicaId(1)) == (0,)
    assert apply(moving, move(3, 1)).effect is Effect.UNCHANGED
    done = applied(moving, end(3, COMING))
    assert parts(done) == ({4, 2, COMING}, (), 0)
    assert done.partitions_of(ReplicaId(3)) == ()
    assert done.partitions[0].founders == BEGUN.partitions[0].founders
    assert apply(done, end(3, COMING)).effect is Effect.UNCHANGED


def test_a_node_that_returns_to_a_group_is_another_member() -> None:
    state = applied(BEGUN, move(3, 1), end(3, COMING), move(COMING, 3))
    again = member_of(ReplicaId(3), 9)
    assert parts(state) == ({4, 2, again}, (COMING,), again)
    assert "does not hold" in refusal(applied(state, end(COMING, again)), move(3, 1))


def test_cancelling_a_move_keeps_the_leaving_member_under_its_old_id() -> None:
    cancelled = applied(BEGUN, move(3, 1), cancel(COMING))
    assert parts(cancelled) == ({4, 3, 2}, (COMING,), 3)
    assert apply(cancelled, cancel(COMING)).effect is Effect.UNCHANGED
    assert parts(applied(cancelled, end(COMING, 3, cancelled.epoch))) == ({4, 3, 2}, (), 0)
    assert parts(applied(cancelled, cancel(3))) == ({4, 2, COMING}, (3,), COMING)


def test_a_late_command_for_an_earlier_move_does_not_end_a_later_one() -> None:
    later = applied(BEGUN, move(3, 1), cancel(COMING), end(COMING, 3, 8), move(3, 1))
    assert "another move" in refusal(later, end(3, COMING))
    assert "is not joining" in refusal(later, cancel(COMING))
    assert "another move" in refusal(applied(BEGUN, move(3, 1)), end(3, 0))


def test_a_stale_end_move_is_refused_after_the_move_was_cancelled_twice() -> None:
    """The group may have followed the map in between, so that the leaving member votes again."""
    again = applied(BEGUN, move(3, 1), cancel(COMING), cancel(3))
    assert parts(again) == parts(applied(BEGUN, move(3, 1)))
    assert "was cancelled since" in refusal(again, end(3, COMING))
    assert parts(applied(again, end(3, COMING, again.epoch))) == ({4, 2, COMING}, (), 0)


def test_a_stale_end_move_is_refused_during_a_second_attempt_to_shrink() -> None:
    again = applied(BEGUN, move(3, 0), cancel(0), end(0, 3, 8), move(3, 0))
    assert "was cancelled since" in refusal(again, end(3, 0))


def test_a_group_grows_and_shrinks() -> None:
    grown = applied(levelled(map_of(1, 1)), added(2), move(0, 2))
    second = member_of(ReplicaId(2), 3)
    assert parts(grown) == ({1, second}, (), second)
    assert "another move" in refusal(grown, move(0, 2 + 1))
    assert parts(applied(grown, cancel(second))) == ({1}, (second,), 0)
    grown = applied(grown, end(0, second))
    assert parts(applied(grown, move(1, 0), end(1, 0))) == ({second}, (), 0)


def added(number: int) -> AddNode:
    return AddNode(NodeId(f"n{number}"), f"10.0.0.{number}:7400", number * 11, "", 1)


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (Move(PartitionId(1), MemberId(3), ReplicaId(1)), "no partition 1; there are 1"),
        (Move(PartitionId(-1), MemberId(3), ReplicaId(1)), "no partition -1"),
        (CancelMove(PartitionId(1), COMING), "no partition 1"),
        (EndMove(PartitionId(1), MemberId(3), COMING), "no partition 1"),
        (move(1, 2), "member 1 does not hold partition 0"),
        (move(member_of(ReplicaId(3), 5), 1), "does not hold partition 0"),
        (move(3, 5), "replica 5 does not belong to the cluster"),
        (move(3, 2), "replica 2 holds partition 0 already"),
        (move(3, 3), "replica 3 holds partition 0 already"),
        (move(0, 0), "the move of partition 0 adds and removes no member"),
        (cancel(3), "member 3 is not joining partition 0"),
        (cancel(0), "member 0 is not joining partition 0"),
    ],
)
def test_move_commands_that_do_not_match_the_map_are_refused(
    command: MetaCommand, reason: str
) -> None:
    assert reason in refusal(BEGUN, command)


def test_a_partition_makes_one_move_at_a_time() -> None:
    moving = applied(one_partition(5, 5, 4, 3), move(3, 1))
    assert "another move of partition 0 is under way" in refusal(moving, move(5, 2))
    assert "another move of partition 0 is under way" in refusal(moving, move(3, 2))


def test_a_move_to_a_draining_node_is_refused() -> None:
    draining = applied(BEGUN, SetDraining(NodeId("n1"), True))
    assert "node n1 is being drained" in refusal(draining, move(3, 1))


def test_the_only_member_is_kept_until_its_successor_has_joined() -> None:
    alone = one_partition(2, 2, replication_factor=1)
    assert "the only one" in refusal(alone, move(2, 0))
    moving = applied(alone, move(2, 1))
    for node in ("n1", "n2"):
        state = moving.node(NodeId(node))
        assert state is not None
        reason = refusal(moving, ReplaceReplica(state.node_id, state.replica, 99))
        assert "without this one" in reason or "last copy" in reason


def test_the_source_and_the_target_of_a_move_cannot_be_removed() -> None:
    moving = applied(BEGUN, move(3, 1))
    for number in (1, 3):
        command = RemoveNode(NodeId(f"n{number}"), ReplicaId(number))
        assert "still holds 1 partitions, such as 0" in refusal(moving, command)


def test_the_target_of_a_move_is_not_the_preferred_leader_before_it_votes() -> None:
    moving = applied(BEGUN, move(4, 1))
    assert moving.partitions[0].replicas == (3, 2, 1)


def test_leaders_are_spread_again_by_the_moves_to_a_new_node() -> None:
    state = applied(levelled(map_of(3, 16)), added(4))
    for partition in range(12):
        old = state.partitions[partition].members[partition % 3]
        state = applied(state, Move(PartitionId(partition), old, ReplicaId(4)))
        coming = state.partitions[partition].coming
        state = applied(state, EndMove(PartitionId(partition), old, coming))
    led = Counter(info.preferred_leader for info in state.partitions)
    assert set(led.values()) <= {3, 4, 5}  # of 16; without that, node 4 would lead none


# A node loses its data while a partition moves


def test_a_move_continues_with_a_new_incarnation_of_its_target() -> None:
    moving = applied(BEGUN, move(3, 1), ReplaceReplica(NodeId("n1"), ReplicaId(1), 99))
    assert parts(moving) == ({4, 2, 5}, (3,), 5)
    assert parts(applied(moving, cancel(5))) == ({4, 2, 3}, (5,), 3)


def test_a_leaving_member_that_loses_its_data_is_removed_at_once() -> None:
    moving = applied(BEGUN, move(3, 1), ReplaceReplica(NodeId("n3"), ReplicaId(3), 99))
    assert parts(moving) == ({4, 2, COMING}, (), COMING)
    assert parts(applied(moving, end(0, COMING))) == ({4, 2, COMING}, (), 0)


def test_a_joining_member_does_not_count_as_a_copy() -> None:
    """With two of three replicas, a third that is still a learner cannot stand in for either."""
    two = one_partition(4, 2, 3)
    growing = applied(two, move(0, 1))
    wiped = ReplaceReplica(NodeId("n2"), ReplicaId(2), 99)
    assert "partition 0 has 2 replicas" in refusal(growing, wiped)
    grown = applied(growing, end(0, growing.partitions[0].coming))
    assert parts(applied(grown, wiped))[0] == {5, 3, grown.partitions[0].members[2]}


@given(st.lists(later_commands, max_size=30))
def test_every_command_has_a_result_in_every_state(history: list[MetaCommand]) -> None:
    state = levelled(map_of(4, 2))
    for command in history:
        result = apply(state, command)
        assert result.state is not None
        if result.effect is Effect.CHANGED:
            assert result.state.epoch == state.epoch + 1
            assert apply(result.state, command).effect is not Effect.CHANGED
        else:
            assert result.state is state
            assert result.reason
        state = result.state
        assert state.next_replica > state.nodes[-1].replica
