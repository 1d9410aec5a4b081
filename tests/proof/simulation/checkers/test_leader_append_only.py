"""Leader append-only."""

import pytest

from kvstore.cluster.raft.ready import Role
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.logs import LeaderAppendOnly
from tests.proof.simulation.checkers.observations import ObservedReplica, entry


def test_a_leader_may_append_and_a_follower_may_truncate() -> None:
    checker, seen = LeaderAppendOnly(), ObservedReplica()
    checker.on_change(seen.change(Role.LEADER, log=[entry(1, 1)]))
    checker.on_change(seen.change(Role.LEADER, log=[entry(1, 1), entry(2, 1)]))
    checker.on_change(seen.change(Role.FOLLOWER, term=2, log=[entry(1, 1), entry(2, 2)]))


def test_a_reelected_leader_may_have_truncated_its_log_in_between() -> None:
    checker, seen = LeaderAppendOnly(), ObservedReplica()
    checker.on_change(seen.change(Role.LEADER, term=1, log=[entry(1, 1), entry(2, 1)]))
    checker.on_change(seen.change(Role.LEADER, term=3, log=[entry(1, 1), entry(2, 2)]))


@pytest.mark.parametrize("after", [[entry(1, 1)], [entry(1, 1), entry(2, 1, b"other")], []])
def test_a_leader_that_loses_or_changes_an_entry_is_found(after: list[object]) -> None:
    checker, seen = LeaderAppendOnly(), ObservedReplica()
    checker.on_change(seen.change(Role.LEADER, log=[entry(1, 1), entry(2, 1)]))
    with pytest.raises(Violation, match="leader append-only"):
        checker.on_change(seen.change(Role.LEADER, log=after))  # type: ignore[arg-type]
