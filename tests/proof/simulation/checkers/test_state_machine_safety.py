"""State machine safety."""

import pytest

from kvstore.cluster.ids import Index, ReplicaId
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers import states
from kvstore.proof.simulation.checkers.states import (
    ENTRIES_BETWEEN_FINGERPRINTS,
    StateMachineSafety,
)
from tests.proof.simulation.checkers.observations import (
    GROUP,
    ONE,
    TWO,
    FakeCluster,
    FakeNode,
    FakeState,
    ObservedReplica,
    entry,
)


@pytest.fixture(autouse=True)
def fake_fingerprints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(states, "fingerprint", FakeState.fingerprint)


LOG = [entry(1, 1, b"a"), entry(2, 1, b"b"), entry(3, 1, b"c")]


def apply_all(checker: StateMachineSafety, seen: ObservedReplica, log: list[object]) -> None:
    checker.on_change(seen.change(log=log))  # type: ignore[arg-type]
    checker.on_change(
        seen.change(log=log, commit=len(log), applied=len(log))  # type: ignore[arg-type]
    )


def test_the_same_entries_may_be_applied_in_pieces_and_again() -> None:
    checker, seen = StateMachineSafety(), ObservedReplica(TWO)
    apply_all(checker, ObservedReplica(ONE), [*LOG])
    checker.on_change(seen.change(log=LOG))
    checker.on_change(seen.change(log=LOG, commit=3, applied=1))
    checker.on_change(seen.change(log=LOG, commit=3, applied=3))
    seen.restart()
    apply_all(checker, seen, [*LOG])


@pytest.mark.parametrize("other", [entry(2, 1, b"x"), entry(2, 2, b"b")])
def test_different_entries_applied_at_one_index_are_found(other: object) -> None:
    checker = StateMachineSafety()
    apply_all(checker, ObservedReplica(ONE), [*LOG])
    with pytest.raises(Violation, match="replica 2 applied another entry 2"):
        apply_all(checker, ObservedReplica(TWO), [LOG[0], other])


def with_state(me: ReplicaId, applied: int, fingerprint: int) -> tuple[FakeNode, FakeState]:
    node = FakeNode(me)
    node.replica.state = FakeState(Index(applied), fingerprint)
    return node, node.replica.state


def test_states_at_different_indexes_may_differ() -> None:
    (one, _), (two, _) = with_state(ONE, 3, 100), with_state(TWO, 4, 101)
    StateMachineSafety().at_end(FakeCluster([one, two]))


def test_different_states_at_one_index_are_found_at_the_end() -> None:
    (one, _), (two, _) = with_state(ONE, 3, 100), with_state(TWO, 3, 101)
    with pytest.raises(Violation, match="have applied all up to 3, and their states differ"):
        StateMachineSafety().at_end(FakeCluster([one, two]))


def test_different_states_are_found_when_there_is_nothing_left_to_apply() -> None:
    checker = StateMachineSafety()
    log = [entry(index, 1) for index in range(1, ENTRIES_BETWEEN_FINGERPRINTS + 1)]
    one, two = ObservedReplica(ONE), ObservedReplica(TWO)
    one.replica.state = FakeState(Index(len(log)), 100)
    two.replica.state = FakeState(Index(len(log)), 101)
    apply_all(checker, one, [*log])
    with pytest.raises(Violation, match="states differ"):
        apply_all(checker, two, [*log])


def test_a_state_is_fingerprinted_only_once_per_interval() -> None:
    checker, seen = StateMachineSafety(), ObservedReplica()
    state = seen.replica.state = FakeState()
    log = [entry(index, 1) for index in range(1, 4 * ENTRIES_BETWEEN_FINGERPRINTS + 1)]
    for end in range(1, len(log) + 1):
        state.applied_index = Index(end)
        checker.on_change(seen.change(log=log[:end], commit=end, applied=end))
    assert state.reads == 4


def test_a_deliberately_corrupted_state_is_left_to_the_scrub() -> None:
    (one, _), (two, _) = with_state(ONE, 3, 100), with_state(TWO, 3, 101)
    checker = StateMachineSafety()
    for node in (one, two):
        checker.on_start(node)
    two.damaged.add(GROUP)
    checker.at_end(FakeCluster([one, two]))
    two.damaged.clear()
    with pytest.raises(Violation, match="their states differ"):
        checker.at_end(FakeCluster([one, two]))
