"""The checkers that applied entries are on disk, and committed entries on a majority of disks."""

import pytest

from kvstore.cluster.ids import Index, ReplicaId
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import ReplicaChangeDetector
from kvstore.proof.simulation.checkers.disks import (
    CommittedOnDisks,
    DiskLogTracker,
    PersistedBeforeApplied,
)
from kvstore.server.commitlog.commit_log import LogRecord
from kvstore.server.replica.log.log_records import RecordKind, encode_entries
from tests.proof.simulation.checkers.observations import GROUP, ONE, THREE, TWO, FakeNode, entry

LOG = [entry(1, 1), entry(2, 2)]


class Group:
    """Three replicas with two entries each, in memory only."""

    def __init__(self, kind: type[PersistedBeforeApplied] | type[CommittedOnDisks]) -> None:
        self.nodes = {me: FakeNode(me) for me in (ONE, TWO, THREE)}
        self.disk = DiskLogTracker()
        self.watch = ReplicaChangeDetector([kind(self.disk)])
        for node in self.nodes.values():
            self.disk.on_start(node)
            self.watch.on_start(node)
            node.log.stored = [*LOG]

    def write(self, me: ReplicaId, *, term: int = 2) -> None:
        payload = encode_entries([LOG[0], entry(2, term)])
        self.nodes[me].host.parts.pipeline._log.append(
            [LogRecord(GROUP, RecordKind.ENTRIES, payload)]
        )

    def round(self, me: ReplicaId, *, commit: int = 0, applied: int = 0) -> None:
        core = self.nodes[me].core
        core.commit, core.applied = Index(commit), Index(applied)
        self.watch.on_round(self.nodes[me])


def test_a_persisted_entry_may_be_applied() -> None:
    group = Group(PersistedBeforeApplied)
    group.round(ONE, commit=2)
    group.write(ONE)
    group.round(ONE, commit=2, applied=2)


def test_applying_an_unpersisted_entry_is_found() -> None:
    group = Group(PersistedBeforeApplied)
    with pytest.raises(Violation, match="applied entry 2 of term 2; on its disk is nothing there"):
        group.round(ONE, commit=2, applied=2)


def test_applying_an_entry_while_a_conflicting_one_is_on_disk_is_found() -> None:
    group = Group(PersistedBeforeApplied)
    group.write(ONE, term=1)
    with pytest.raises(Violation, match="on its disk is one of term 1 there"):
        group.round(ONE, commit=2, applied=2)


def test_an_entry_persisted_by_a_majority_may_be_committed() -> None:
    group = Group(CommittedOnDisks)
    group.write(ONE)
    group.write(THREE)
    group.round(TWO, commit=2)


def test_the_disk_of_a_crashed_node_counts_toward_the_majority() -> None:
    group = Group(CommittedOnDisks)
    group.write(ONE)
    group.write(THREE)
    for checker in (group.disk, group.watch):
        checker.on_crash(group.nodes[THREE])
    group.round(ONE, commit=2)


@pytest.mark.parametrize("others_term", [None, 1])
def test_committing_an_entry_that_no_majority_persisted_is_found(others_term: int | None) -> None:
    group = Group(CommittedOnDisks)
    group.write(ONE)
    if others_term is not None:
        group.write(TWO, term=others_term)
    with pytest.raises(Violation, match=r"but it is on the disks of \[1\] only"):
        group.round(ONE, commit=2)
