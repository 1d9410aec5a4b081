"""How a group converges on its target membership: step by step, never with too few voters."""

from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import MemberId, ReplicaId, member_of
from kvstore.cluster.partition.membership_changes import (
    Members,
    next_membership,
    next_meta_membership,
)

LAG_MAX = 10


def member(number: int) -> MemberId:
    return member_of(ReplicaId(number), 0)


def members(voters: Iterable[int], learners: Iterable[int] = ()) -> Members:
    return Members(frozenset(map(member, voters)), frozenset(map(member, learners)))


@pytest.mark.parametrize(
    ("voters", "learners", "wanted", "lags", "next_voters", "next_learners"),
    [
        # A replacement.
        ({1, 2, 3}, set(), {1, 4, 3}, {1: 0, 2: 99, 3: 0}, {1, 2, 3}, {4}),
        ({1, 2, 3}, {4}, {1, 4, 3}, {1: 0, 2: 99, 3: 0, 4: 11}, None, None),
        ({1, 2, 3}, {4}, {1, 4, 3}, {1: 0, 2: 99, 3: 0, 4: 10}, {1, 3, 4}, set()),
        ({1, 3, 4}, set(), {1, 4, 3}, {1: 0, 3: 0, 4: 0}, None, None),
        # Its successor was replaced before it had caught up.
        ({1, 2, 3}, {4}, {1, 5, 3}, {4: 0}, {1, 2, 3}, {5}),
        # Two at once: the one that is ready does not wait, and the least lagging voter stays.
        ({1, 2, 3}, {4, 5}, {1, 4, 5}, {1: 0, 2: 7, 3: 5, 4: 0, 5: 99}, {1, 3, 4}, {5}),
        ({1, 2, 3}, {4, 5}, {1, 4, 5}, {1: 0, 2: 7, 3: 5, 4: 0, 5: 0}, {1, 4, 5}, set()),
        # A leader that is to go stays longest, and one that is silent goes first.
        ({1, 2, 3}, {4, 5}, {3, 4, 5}, {1: 0, 2: 1, 3: 0, 4: 0}, {1, 3, 4}, {5}),
        ({1, 2, 3}, {4, 5}, {3, 4, 5}, {2: 9, 3: 0, 4: 0}, {2, 3, 4}, {5}),
        # Growing, shrinking, and removing a learner that is no longer needed.
        ({1}, set(), {1, 2, 3}, {}, {1}, {2, 3}),
        ({1}, {2, 3}, {1, 2, 3}, {1: 0, 2: 0, 3: 99}, {1, 2}, {3}),
        ({1, 2, 3}, set(), {1, 2}, {1: 0, 2: 0, 3: 0}, {1, 2}, set()),
        ({1, 2, 3}, {9}, {1, 2, 3}, {1: 0, 2: 0, 3: 0, 9: 0}, {1, 2, 3}, set()),
        # A learner that has not responded lately is not ready, however little it lacks.
        ({1, 2, 3}, {4}, {1, 4, 3}, {1: 0, 2: 0, 3: 0}, None, None),
    ],
)
def test_next_membership_adds_learners_and_promotes_those_that_have_caught_up(
    voters: set[int],
    learners: set[int],
    wanted: set[int],
    lags: dict[int, int],
    next_voters: set[int] | None,
    next_learners: set[int] | None,
) -> None:
    step = next_membership(
        members(voters, learners),
        members(wanted),
        {member(number): lag for number, lag in lags.items()},
        LAG_MAX,
    )
    if next_voters is None or next_learners is None:
        assert step is None
    else:
        assert step == members(next_voters, next_learners)


@pytest.mark.parametrize(
    ("voters", "learners", "next_voters", "next_learners"),
    [
        ({1, 2, 3}, set(), {1, 2, 3}, {4, 5}),  # nodes join as learners
        ({1, 2, 3, 4, 5}, set(), {1, 2, 3}, {4, 5}),  # an upgraded cluster, where all voted
        ({1, 2, 4}, {5}, {1, 2, 4}, {3, 5}),  # a future voter starts as a learner
        ({1, 2, 4}, {3, 5}, {1, 2, 3}, {4, 5}),
        ({1, 2, 3}, {4, 5, 6}, {1, 2, 3}, {4, 5}),  # 6 was removed
        # 6 is removed although 5 still votes: two silent voters would block the voter change.
        ({1, 2, 3, 5}, {4, 6}, {1, 2, 3, 5}, {4}),
        ({1, 2, 3}, {4, 5}, None, None),
    ],
)
def test_the_meta_group_converges_on_its_target_voters_and_learners(
    voters: set[int],
    learners: set[int],
    next_voters: set[int] | None,
    next_learners: set[int] | None,
) -> None:
    everybody = {member(number): 0 for number in voters | learners}
    wanted = members({1, 2, 3}, {4, 5})
    step = next_membership(members(voters, learners), wanted, everybody, LAG_MAX)
    if next_voters is None or next_learners is None:
        assert step is None
    else:
        assert step == members(next_voters, next_learners)


def test_the_meta_group_shrinks_only_if_a_majority_of_the_rest_has_the_newest_map() -> None:
    """4 and 5 responded recently, but may have died before that map."""
    present, wanted = members({1, 2, 3, 4, 5}), members({1, 2, 4, 5}, {3})
    lags = {member(number): lag for number, lag in {1: 0, 2: 0, 3: 0, 4: 1, 5: 1}.items()}
    assert next_meta_membership(present, wanted, lags) is None
    assert next_meta_membership(present, wanted, lags | {member(4): 0}) == wanted


def test_a_node_that_returns_starts_as_a_learner_again() -> None:
    """The progress of its old member epoch proves nothing about the new one."""
    returned = member_of(ReplicaId(3), 9)
    group = members({1, 2, 3})
    wanted = Members(frozenset({member(1), member(2), returned}))
    heard = dict.fromkeys(group.voters, 0)
    assert next_membership(group, wanted, heard, LAG_MAX) == Members(
        group.voters, frozenset({returned})
    )


some = st.frozensets(st.integers(1, 8).map(member), max_size=5)
some_voters = st.frozensets(st.integers(1, 8).map(member), min_size=1, max_size=5)
some_members = st.builds(
    lambda voters, learners: Members(voters, learners - voters), some_voters, some
)


@given(some_members, some_members, st.data())
def test_only_caught_up_learners_are_promoted_and_no_voter_is_removed_too_early(
    group: Members, wanted: Members, data: st.DataObject
) -> None:
    known = sorted(group.voters | group.learners)
    lags = data.draw(st.dictionaries(st.sampled_from(known), st.integers(0, 2 * LAG_MAX)))
    step = next_membership(group, wanted, lags, LAG_MAX)
    if step is None:
        return
    assert step != group
    assert not step.voters & step.learners
    for promoted in step.voters - group.voters:
        assert promoted in group.learners
        assert promoted in wanted.voters
        assert lags[promoted] <= LAG_MAX
    assert step.learners <= wanted.voters | wanted.learners
    assert group.voters & wanted.voters <= step.voters
    assert len(step.voters) >= min(len(group.voters), len(wanted.voters))


@given(some_members, some_members)
def test_a_caught_up_group_reaches_its_target_within_two_steps(
    group: Members, wanted: Members
) -> None:
    for _ in range(2):
        everybody = dict.fromkeys(group.voters | group.learners, 0)
        group = next_membership(group, wanted, everybody, LAG_MAX) or group
    assert group == wanted
    assert next_membership(group, wanted, {}, LAG_MAX) is None
