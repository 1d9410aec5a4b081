"""The checker that the quorums of successive configurations overlap."""

from itertools import combinations

import pytest

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.ready import Role
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.elections import ConfigurationOverlap, quorums_intersect
from tests.proof.simulation.checkers.observations import ObservedReplica


def ids(numbers: str) -> frozenset[ReplicaId]:
    return frozenset(ReplicaId(int(number)) for number in numbers)


def walk(*configurations: str, role: Role = Role.LEADER, terms: tuple[int, ...] = ()) -> None:
    """A replica goes through configurations such as `123` or, joint, `345|123`."""
    checker, seen = ConfigurationOverlap(), ObservedReplica()
    for place, text in enumerate(configurations):
        voters, _, outgoing = text.partition("|")
        seen.replica.core.configuration = Configuration(ids(voters), ids(outgoing))
        checker.on_change(seen.change(role, term=terms[place] if terms else 1))


@pytest.mark.parametrize(
    "way",
    [
        ("123", "1234", "12345", "2345"),
        ("123", "456|123", "456"),
        ("123", "4|123", "4"),
        ("1", "12", "2|12", "2"),
    ],
)
def test_single_node_changes_and_joint_consensus_pass(way: tuple[str, ...]) -> None:
    walk(*way)


@pytest.mark.parametrize("way", [("123", "456"), ("123", "12345"), ("1", "2"), ("123", "345")])
def test_a_step_between_majorities_that_can_be_disjoint_is_found(way: tuple[str, ...]) -> None:
    with pytest.raises(Violation, match="both can decide alone"):
        walk(*way)


def test_a_follower_or_a_leader_of_a_later_term_may_skip_configurations() -> None:
    walk("123", "456", role=Role.FOLLOWER)
    walk("123", "456", terms=(1, 2))


def test_quorum_intersection_agrees_with_brute_force() -> None:
    sets = [frozenset(c) for n in (1, 2, 3, 4) for c in combinations(ids("12345"), n)]
    for one in sets:
        for other in sets:
            meet = all(
                set(a) & set(b)
                for a in combinations(sorted(one), len(one) // 2 + 1)
                for b in combinations(sorted(other), len(other) // 2 + 1)
            )
            assert quorums_intersect((one,), (other,)) == meet
