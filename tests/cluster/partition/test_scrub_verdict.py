"""Comparing the hashes of a group's replicas: corrupt ones are identified, never guessed."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.scrub import HashComparison, Outcome, compare_hashes

A, B = 0xA, 0xB
ONE, TWO, THREE, FOUR, FIVE = map(ReplicaId, range(1, 6))


def voters(*members: int) -> Configuration:
    return Configuration(frozenset(map(ReplicaId, members)))


@pytest.mark.parametrize(
    ("configuration", "hashes", "expected"),
    [
        (voters(1), {1: A}, HashComparison(Outcome.AGREED, A)),
        (voters(1), {1: None}, HashComparison(Outcome.DIVERGED, None, (ONE,))),
        (voters(1, 2, 3), {1: A, 2: A, 3: A}, HashComparison(Outcome.AGREED, A)),
        (voters(1, 2, 3), {1: A, 2: B, 3: A}, HashComparison(Outcome.DIVERGED, A, (TWO,))),
        (voters(1, 2, 3), {1: B, 2: A, 3: A}, HashComparison(Outcome.DIVERGED, A, (ONE,))),
        (voters(1, 2, 3), {1: A, 3: A}, HashComparison(Outcome.PARTIAL, A, (), (TWO,))),
        (voters(1, 2, 3), {}, HashComparison(Outcome.PARTIAL, None, (), (ONE, TWO, THREE))),
        (
            voters(1, 2, 3),
            {1: A, 2: B},
            HashComparison(Outcome.UNDECIDED, None, (ONE, TWO), (THREE,)),
        ),
        (
            voters(1, 2, 3),
            {1: 1, 2: 2, 3: 3},
            HashComparison(Outcome.UNDECIDED, None, (ONE, TWO, THREE)),
        ),
        (voters(1, 2), {1: A, 2: B}, HashComparison(Outcome.UNDECIDED, None, (ONE, TWO))),
        # A replica that cannot read its data reports that itself, which needs no majority.
        (voters(1, 2), {1: A, 2: None}, HashComparison(Outcome.DIVERGED, A, (TWO,))),
        (voters(1, 2, 3), {1: A, 2: None, 3: A}, HashComparison(Outcome.DIVERGED, A, (TWO,))),
        (voters(1, 2, 3), {1: A, 2: None}, HashComparison(Outcome.DIVERGED, A, (TWO,), (THREE,))),
        # Two of four are no majority, whoever else is silent.
        (
            voters(1, 2, 3, 4),
            {1: A, 2: A, 3: B},
            HashComparison(Outcome.UNDECIDED, None, (ONE, TWO, THREE), (FOUR,)),
        ),
        (
            voters(1, 2, 3, 4, 5),
            {1: A, 2: B, 3: A, 4: B, 5: A},
            HashComparison(Outcome.DIVERGED, A, (TWO, FOUR)),
        ),
        # Learners can be suspects, but do not count for the majority.
        (
            Configuration(frozenset({ONE, TWO}), learners=frozenset({THREE})),
            {1: A, 2: A, 3: B},
            HashComparison(Outcome.DIVERGED, A, (THREE,)),
        ),
        (
            Configuration(frozenset({ONE, TWO}), learners=frozenset({THREE})),
            {1: A, 2: B, 3: A},
            HashComparison(Outcome.UNDECIDED, None, (ONE, TWO, THREE)),
        ),
        # While members change, both sets have to agree.
        (
            Configuration(frozenset({ONE, TWO, THREE}), outgoing=frozenset({ONE, FOUR, FIVE})),
            {1: A, 2: A, 3: A, 4: B, 5: B},
            HashComparison(Outcome.UNDECIDED, None, (ONE, TWO, THREE, FOUR, FIVE)),
        ),
        # Non-members are ignored.
        (voters(1, 2, 3), {1: A, 2: A, 3: A, 4: B}, HashComparison(Outcome.AGREED, A)),
    ],
)
def test_compare_hashes_finds_the_majority_hash_the_suspects_and_the_silent_replicas(
    configuration: Configuration, hashes: dict[int, int | None], expected: HashComparison
) -> None:
    answers = {ReplicaId(member): found for member, found in hashes.items()}
    assert compare_hashes(configuration, answers) == expected


answers_of = st.dictionaries(
    st.integers(1, 5).map(ReplicaId), st.none() | st.sampled_from((1, 2, 3)), max_size=5
)


@given(st.integers(1, 5), answers_of)
def test_a_suspect_differs_from_a_strict_majority_or_cannot_read_its_data(
    size: int, answers: dict[ReplicaId, int | None]
) -> None:
    group = voters(*range(1, size + 1))
    found = compare_hashes(group, answers)
    known = {member: value for member, value in answers.items() if member in group.voters}
    if found.outcome is Outcome.DIVERGED:
        for member in found.suspects:
            same = sum(value == found.hash for value in known.values())
            assert known[member] is None or (known[member] != found.hash and 2 * same > size)
    elif not found.outcome.is_mismatch:
        assert found.suspects == ()
        assert len(set(known.values())) <= 1


@given(st.integers(1, 5), answers_of)
def test_every_hash_mismatch_is_reported(size: int, answers: dict[ReplicaId, int | None]) -> None:
    found = compare_hashes(voters(*range(1, size + 1)), answers)
    values = {value for member, value in answers.items() if member <= size}
    assert found.outcome.is_mismatch == (len(values) > 1 or None in values)
    assert set(found.silent) == set(range(1, size + 1)) - answers.keys()
