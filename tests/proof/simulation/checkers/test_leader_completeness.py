"""Leader completeness, and agreement on the committed entry at each index."""

import pytest

from kvstore.cluster.raft.ready import Role
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.logs import LeaderCompleteness
from tests.proof.simulation.checkers.observations import ONE, THREE, TWO, ObservedReplica, entry

LOG = [entry(1, 1), entry(2, 1), entry(3, 1)]


def committed_two_in_term_one() -> LeaderCompleteness:
    checker, leader = LeaderCompleteness(), ObservedReplica(ONE)
    checker.on_change(leader.change(Role.LEADER, log=LOG))
    checker.on_change(leader.change(Role.LEADER, log=LOG, commit=2))
    return checker


def test_a_leader_may_lack_uncommitted_entries() -> None:
    checker = committed_two_in_term_one()
    checker.on_change(ObservedReplica(TWO).change(Role.LEADER, term=2, log=LOG[:2]))


def test_a_leader_of_an_older_term_may_lack_entries_committed_later() -> None:
    checker = LeaderCompleteness()
    checker.on_change(ObservedReplica(ONE).change(Role.LEADER, term=3, log=[entry(1, 3)], commit=1))
    checker.on_change(ObservedReplica(TWO).change(Role.LEADER, term=2, log=[]))


@pytest.mark.parametrize("log", [[], LOG[:1], [entry(1, 1), entry(2, 2)]])
def test_a_leader_that_lacks_a_committed_entry_is_found(log: list[object]) -> None:
    checker = committed_two_in_term_one()
    with pytest.raises(Violation, match="without the entry 2 of term 1"):
        checker.on_change(
            ObservedReplica(TWO).change(Role.LEADER, term=2, log=log)  # type: ignore[arg-type]
        )


def test_a_commit_in_an_earlier_term_counts_even_if_observed_late() -> None:
    checker = LeaderCompleteness()
    checker.on_change(ObservedReplica(THREE).change(term=5, log=LOG, commit=1))
    checker.on_change(ObservedReplica(ONE).change(term=2, log=LOG, commit=3))
    with pytest.raises(Violation, match="without the entry 3"):
        checker.on_change(ObservedReplica(TWO).change(Role.LEADER, term=6, log=LOG[:2]))


def test_two_commits_at_one_index_are_found() -> None:
    checker = committed_two_in_term_one()
    with pytest.raises(Violation, match="commits entry 2 of term 2; committed was one of term 1"):
        checker.on_change(ObservedReplica(TWO).change(term=2, log=[LOG[0], entry(2, 2)], commit=2))


def test_a_new_incarnation_that_lost_a_committed_entry_is_found() -> None:
    checker = committed_two_in_term_one()
    follower = ObservedReplica(TWO)
    checker.on_change(follower.change(log=LOG, commit=2))
    follower.restart()
    with pytest.raises(Violation, match="commits entry 2 of term 3"):
        checker.on_change(follower.change(term=3, log=[LOG[0], entry(2, 3)], commit=2))
