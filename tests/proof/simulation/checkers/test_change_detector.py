"""`ReplicaChangeDetector`, which finds changes by inspecting a replica after each round."""

from kvstore.cluster.ids import Index, Term
from kvstore.proof.simulation.checkers.checker import (
    ReplicaChange,
    ReplicaChangeDetector,
    ReplicaChecker,
)
from tests.proof.simulation.checkers.observations import FakeNode, entry


class ChangeRecorder(ReplicaChecker):
    def __init__(self) -> None:
        self.changes: list[ReplicaChange] = []

    def on_change(self, change: ReplicaChange) -> None:
        self.changes.append(change)


def watched() -> tuple[ReplicaChangeDetector, ChangeRecorder, FakeNode]:
    recorder, node = ChangeRecorder(), FakeNode()
    watch = ReplicaChangeDetector([recorder])
    node.log.stored = [entry(1, 1), entry(2, 1)]
    watch.on_start(node)
    return watch, recorder, node


def test_the_initial_log_is_reported_as_new_entries() -> None:
    _watch, recorder, node = watched()
    (first,) = recorder.changes
    assert (first.before, first.unchanged_index, list(first.entries)) == (None, 0, node.log.stored)


def test_a_round_that_changes_nothing_is_not_reported() -> None:
    watch, recorder, node = watched()
    watch.on_round(node)
    assert len(recorder.changes) == 1


def test_a_term_change_is_reported_without_entries() -> None:
    watch, recorder, node = watched()
    node.core.term = Term(5)
    watch.on_round(node)
    change = recorder.changes[-1]
    assert change.before is not None
    assert (change.before.term, change.now.term) == (1, 5)
    assert (change.unchanged_index, change.entries) == (2, ())


def test_appended_replaced_and_truncated_entries_are_reported() -> None:
    watch, recorder, node = watched()
    node.log.stored.append(entry(3, 1))
    watch.on_round(node)
    assert (recorder.changes[-1].unchanged_index, recorder.changes[-1].entries) == (
        2,
        [entry(3, 1)],
    )
    node.log.stored[1:] = [entry(2, 2), entry(3, 2)]
    watch.on_round(node)
    assert (recorder.changes[-1].unchanged_index, recorder.changes[-1].entries) == (
        1,
        [entry(2, 2), entry(3, 2)],
    )
    node.log.stored[1:] = []
    watch.on_round(node)
    assert (recorder.changes[-1].unchanged_index, recorder.changes[-1].entries) == (1, ())


def test_a_new_incarnation_has_no_previous_state_but_is_compared_with_the_old_log() -> None:
    watch, recorder, node = watched()
    watch.on_crash(node)
    node.log.stored[1:] = [entry(2, 3)]
    watch.on_start(node)
    change = recorder.changes[-1]
    assert change.before is None
    assert (change.unchanged_index, change.entries) == (1, [entry(2, 3)])
    assert change.now.last_index == Index(2)
