"""Election safety."""

import pytest

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.messages import HeartbeatRequest, HeartbeatResponse
from kvstore.cluster.raft.ready import Role
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.elections import ElectionSafety
from tests.proof.simulation.checkers.observations import (
    GROUP,
    ONE,
    THREE,
    TWO,
    FakeNode,
    ObservedReplica,
)


def test_terms_may_have_different_leaders() -> None:
    checker = ElectionSafety()
    checker.on_change(ObservedReplica(ONE).change(Role.LEADER, term=1))
    checker.on_change(ObservedReplica(ONE).change(Role.FOLLOWER, term=2))
    checker.on_change(ObservedReplica(TWO).change(Role.LEADER, term=2))
    checker.on_change(ObservedReplica(ONE).change(Role.LEADER, term=3))


def test_two_candidates_in_one_term_pass() -> None:
    checker = ElectionSafety()
    checker.on_change(ObservedReplica(ONE).change(Role.CANDIDATE, term=1))
    checker.on_change(ObservedReplica(TWO).change(Role.CANDIDATE, term=1))


def test_two_leaders_of_a_term_are_found() -> None:
    checker = ElectionSafety()
    checker.on_change(ObservedReplica(ONE).change(Role.LEADER, term=4))
    with pytest.raises(Violation, match="replicas 1 and 2 both lead group 1 in term 4"):
        checker.on_change(ObservedReplica(TWO).change(Role.LEADER, term=4))


def test_a_second_leader_is_found_by_its_heartbeat_alone() -> None:
    checker = ElectionSafety()
    checker.on_change(ObservedReplica(ONE).change(Role.LEADER, term=4))
    answer = HeartbeatResponse(TWO, ONE, Term(4))
    claim = HeartbeatRequest(TWO, THREE, Term(4), Index(0))
    checker.on_send(FakeNode(TWO), ONE, [(GROUP, answer)])
    with pytest.raises(Violation, match="election safety"):
        checker.on_send(FakeNode(TWO), THREE, [(GROUP, claim)])
