"""Log matching."""

import pytest

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.messages import AppendRequest
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.logs import LogMatching
from tests.proof.simulation.checkers.observations import (
    GROUP,
    ONE,
    TWO,
    FakeNode,
    ObservedReplica,
    entry,
)


def test_logs_may_differ_in_entries_of_different_terms() -> None:
    checker = LogMatching()
    checker.on_change(ObservedReplica(ONE).change(log=[entry(1, 1, b"a"), entry(2, 1, b"b")]))
    checker.on_change(ObservedReplica(TWO).change(log=[entry(1, 1, b"a"), entry(2, 2, b"c")]))


def test_an_entry_that_differs_in_two_logs_is_found() -> None:
    checker = LogMatching()
    checker.on_change(ObservedReplica(ONE).change(log=[entry(1, 1, b"a")]))
    with pytest.raises(Violation, match="two entries 1 of term 1 differ: one is in group 1 on"):
        checker.on_change(ObservedReplica(TWO).change(log=[entry(1, 1, b"b")]))


def test_the_same_entry_after_different_predecessors_is_found() -> None:
    checker = LogMatching()
    checker.on_change(ObservedReplica(ONE).change(log=[entry(1, 1), entry(2, 3)]))
    with pytest.raises(Violation, match="two entries 2 of term 3 follow entries of different"):
        checker.on_change(ObservedReplica(TWO).change(log=[entry(1, 2), entry(2, 3)]))


def test_a_sent_entry_that_differs_from_the_log_is_found() -> None:
    checker = LogMatching()
    checker.on_change(ObservedReplica(ONE).change(log=[entry(1, 1, b"a")]))
    request = AppendRequest(ONE, TWO, Term(1), Index(0), Term(0), Index(0), (entry(1, 1, b"b"),))
    with pytest.raises(Violation, match="sent by replica 1"):
        checker.on_send(FakeNode(ONE), TWO, [(GROUP, request)])


def test_a_sole_voter_that_reuses_a_term_with_different_entries_is_found() -> None:
    def append(data):
        alone = ObservedReplica(ONE)
        alone.replica.core.configuration = Configuration(frozenset({ONE}))
        checker.on_change(alone.change(log=[entry(1, 1, data)]))

    checker = LogMatching()
    append(b"a")
    with pytest.raises(Violation, match="two entries 1 of term 1 differ"):
        append(b"b")
