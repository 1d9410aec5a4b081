"""RaftLog: positions, conflicts, and what a disk completion confirms."""

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.log import RaftLog
from kvstore.cluster.raft.messages import Entry
from kvstore.cluster.raft.snapshot import SnapshotMeta
from tests.cluster.raft.memory_log import MemoryLogStorage
from tests.cluster.raft.solo import configuration, entry, indexes, log_of


class Host:
    """A RaftLog and its storage. `hand_out` moves unstable entries to storage, as a host does."""

    def __init__(
        self, terms: Sequence[int] = (), *, commit: int = 0, applied: int = 0, compacted: int = 0
    ) -> None:
        self.storage = MemoryLogStorage()
        self.storage.append(log_of(terms))
        if compacted:
            self.storage.compact(Index(compacted))
        self.log = RaftLog(
            self.storage,
            commit=Index(commit),
            applied=Index(applied),
            configuration=configuration(3),
        )
        self.number = 0

    def hand_out(self) -> int:
        self.number += 1
        snapshot = self.log.take_snapshot(self.number)
        if snapshot is not None:
            self.storage.install(snapshot.index, snapshot.term)
        self.storage.append(self.log.take_unstable(self.number))
        return self.number

    def terms(self) -> list[int]:
        return [self.log.term(i) for i in range(1, self.log.last_index + 1)]


@pytest.mark.parametrize(
    ("terms", "commit", "applied", "compacted", "complaint"),
    [
        ([1, 1], 3, 0, 0, "commit index 3 is beyond the last index 2"),
        ([1, 1], 0, 3, 0, "applied up to 3"),
        ([1, 1, 1], 0, 1, 2, "applied up to 1, but the log is"),
    ],
)
def test_opening_a_log_that_lacks_committed_or_applied_entries_fails(
    terms: list[int], commit: int, applied: int, compacted: int, complaint: str
) -> None:
    with pytest.raises(InvariantViolation, match=complaint):
        Host(terms, commit=commit, applied=applied, compacted=compacted)


def test_applied_entries_count_as_committed_even_if_the_hard_state_is_older() -> None:
    log = Host([1, 1, 1], commit=1, applied=2).log
    assert (log.commit, log.applying, log.persisted, log.last_index) == (2, 2, 3, 3)


LOG = [1, 1, 2, 3, 3]


@pytest.mark.parametrize(
    ("first", "terms", "expected", "handed_out"),
    [
        (6, [], LOG, []),
        (6, [3, 4], [*LOG, 3, 4], [6, 7]),
        (4, [3, 3], LOG, []),  # all entries are already there
        (1, [1, 1], LOG, []),  # a delayed request keeps the later entries
        (4, [3, 3, 4], [*LOG, 4], [6]),  # only the new entry
        (5, [4], [1, 1, 2, 3, 4], [5]),  # a conflict truncates
        (4, [3, 4, 4], [1, 1, 2, 3, 4, 4], [5, 6]),
        (3, [4], [1, 1, 4], [3]),
    ],
)
@pytest.mark.parametrize("unstable", [0, 2, 5])
def test_merging_truncates_only_at_a_conflict(
    first: int, terms: list[int], expected: list[int], handed_out: list[int], unstable: int
) -> None:
    host = Host(LOG[: 5 - unstable], commit=2 if unstable < 5 else 0)
    host.log.merge(log_of(LOG[5 - unstable :], 6 - unstable))
    host.log.merge(log_of(terms, first))
    assert host.terms() == expected
    assert (host.log.last_index, host.log.last_term) == (len(expected), expected[-1])
    new = indexes(host.log.take_unstable(1))
    assert new[-len(handed_out) :] == handed_out if handed_out else set(new) <= {1, 2, 3, 4, 5}


def test_truncating_committed_entries_is_an_invariant_violation() -> None:
    host = Host(LOG, commit=4)
    with pytest.raises(InvariantViolation, match="cut at 4, but all up to 4 is committed"):
        host.log.merge(log_of([5], 4))


def test_a_gap_in_the_log_is_an_invariant_violation() -> None:
    with pytest.raises(InvariantViolation, match="entry 7 does not follow 5"):
        Host(LOG).log.merge(log_of([5], 7))


def test_committing_beyond_the_log_is_an_invariant_violation() -> None:
    with pytest.raises(InvariantViolation, match="commit of 6, but the log ends at 5"):
        Host(LOG).log.commit_to(Index(6))


def test_the_commit_index_never_moves_back() -> None:
    log = Host(LOG, commit=4).log
    log.commit_to(Index(3))
    assert log.commit == 4


@pytest.mark.parametrize(
    ("last_index", "last_term", "expected"),
    [(5, 3, True), (4, 3, False), (6, 3, True), (1, 4, True), (9, 2, False)],
)
def test_a_later_last_term_beats_a_longer_log(
    last_index: int, last_term: int, expected: bool
) -> None:
    assert Host(LOG).log.is_up_to_date(last_index, last_term) is expected


@pytest.mark.parametrize(
    ("index", "term", "matched", "expected"),
    [
        (5, 3, 0, 5),
        (5, 2, 0, 3),
        (5, 1, 0, 2),
        (9, 9, 0, 5),  # the log is too short
        (4, 2, 0, 3),
        (5, 0, 0, 0),
        (5, 0, 2, 2),  # what is known to match is kept
        (1, 3, 4, 4),
    ],
)
def test_find_conflict_by_term_returns_the_last_index_without_a_higher_term(
    index: int, term: int, matched: int, expected: int
) -> None:
    assert Host(LOG).log.find_conflict_by_term(index, term, matched) == expected


@given(
    st.lists(st.integers(1, 6), min_size=1, max_size=20).map(sorted),
    st.integers(0, 25),
    st.integers(0, 7),
)
def test_find_conflict_by_term_agrees_with_a_linear_search(
    terms: list[int], index: int, term: int
) -> None:
    expected = min(index, len(terms))
    while expected > 0 and terms[expected - 1] > term:
        expected -= 1
    assert Host(terms).log.find_conflict_by_term(index, term, 0) == expected


def test_find_conflict_by_term_stops_at_the_compacted_prefix() -> None:
    log = Host(LOG, compacted=3, applied=3).log
    assert log.find_conflict_by_term(5, 1, 0) == 2
    assert log.find_conflict_by_term(2, 9, 0) == 2
    assert log.find_conflict_by_term(5, 2, 0) == 3


@pytest.mark.parametrize("stored", range(7))
@pytest.mark.parametrize(
    ("low", "bytes_max", "expected"),
    [
        (1, 100, [1, 2, 3, 4, 5, 6]),
        (1, 35, [1, 2, 3]),
        (3, 20, [3, 4]),
        (3, 1, [3]),  # at least one
        (6, 100, [6]),
    ],
)
def test_entries_respect_the_size_limit_across_stored_and_unstable_entries(
    stored: int, low: int, bytes_max: int, expected: list[int]
) -> None:
    host = Host()
    every = [entry(i, 1, bytes(10)) for i in range(1, 7)]
    host.log.merge(every[:stored])
    host.hand_out()
    host.log.merge(every[stored:])
    assert indexes(host.log.entries(low, bytes_max)) == expected


def test_a_disk_completion_confirms_its_bundle_and_all_earlier_ones() -> None:
    host = Host()
    for index in (1, 2, 3):
        host.log.append(entry(index, 1))
        host.hand_out()
    host.log.on_persisted(2)
    assert host.log.persisted == 2
    host.log.on_persisted(3)
    assert host.log.persisted == 3


def test_a_disk_completion_does_not_confirm_entries_overwritten_since() -> None:
    """Async append ABA: the same index, another entry."""
    host = Host([1, 1])
    host.log.merge(log_of([1, 1, 1], 3))
    first = host.hand_out()
    host.log.merge(log_of([2, 2, 2], 4))
    assert host.log.persisted == 2
    second = host.hand_out()
    host.log.on_persisted(first)
    assert host.log.persisted == 3, "entries 4 and 5 are not those that were written"
    host.log.on_persisted(second)
    assert host.log.persisted == 6


def test_overwriting_persisted_entries_lowers_the_persisted_index() -> None:
    host = Host([1, 1, 1])
    host.log.merge(log_of([2], 2))
    assert host.log.persisted == 1
    host.log.on_persisted(host.hand_out())
    assert host.log.persisted == 2


def test_committed_entries_wait_until_they_are_persisted_here() -> None:
    host = Host([1])
    host.log.merge(log_of([1, 1], 2))
    number = host.hand_out()
    host.log.commit_to(Index(3))
    assert indexes(host.log.take_committed(100)) == [1]
    assert (host.log.has_committed, host.log.take_committed(100)) == (False, ())
    host.log.on_persisted(number)
    assert host.log.has_committed
    assert indexes(host.log.take_committed(100)) == [2, 3]


def test_committed_entries_come_in_bundles_of_bounded_size() -> None:
    host = Host()
    host.log.merge([entry(i, 1, bytes(10)) for i in range(1, 6)])
    host.log.on_persisted(host.hand_out())
    host.log.commit_to(Index(5))
    got = []
    while host.log.has_committed:
        got.append(indexes(host.log.take_committed(25)))
    assert got == [[1, 2], [3, 4], [5]]


@pytest.mark.parametrize("index", [1, 4])
def test_the_applied_index_cannot_move_back_or_pass_the_entries_handed_out(index: int) -> None:
    host = Host(LOG, commit=3, applied=2)
    host.log.take_committed(100)
    host.log.on_applied(Index(3))
    with pytest.raises(InvariantViolation, match=f"applied {index} after"):
        host.log.on_applied(Index(index))


def meta(index: int, term: int) -> SnapshotMeta:
    return SnapshotMeta(Index(index), Term(term), configuration(2))


STEPS = st.one_of(
    st.tuples(st.just("merge"), st.integers(1, 12), st.integers(1, 4)),
    st.tuples(st.just("restore"), st.integers(1, 4), st.just(0)),
    st.tuples(st.just("hand_out"), st.just(0), st.just(0)),
    st.tuples(st.just("persist"), st.just(0), st.just(0)),
)


class Model:
    """The log as terms by index from `first` on, and a disk that gets bundles in order."""

    def __init__(self) -> None:
        self.first = 1
        self.terms: list[int] = []
        self.disk = MemoryLogStorage()
        self.in_flight: list[tuple[int, SnapshotMeta | None, tuple[Entry, ...]]] = []

    def persist(self, host: Host) -> None:
        number, snapshot, entries = self.in_flight.pop(0)
        if snapshot is not None:
            self.disk.install(snapshot.index, snapshot.term)
        self.disk.append(entries)
        host.log.on_persisted(number)

    def hand_out(self, host: Host) -> None:
        snapshot = host.log.take_snapshot(host.number + 1)
        host.number += 1
        if snapshot is not None:
            host.storage.install(snapshot.index, snapshot.term)
        entries = host.log.take_unstable(host.number)
        host.storage.append(entries)
        self.in_flight.append((host.number, snapshot, entries))

    def check(self, host: Host) -> None:
        log = host.log
        assert log.first_index() == self.first
        last = self.first + len(self.terms) - 1
        assert [log.term(i) for i in range(self.first, last + 1)] == self.terms
        assert (log.last_index, log.commit) == (last, self.first - 1)
        assert log.persisted <= self.disk.last_index()
        for index in range(max(self.first - 1, self.disk.first_index()), log.persisted + 1):
            assert self.disk.term(Index(index)) == log.term(index)


@given(st.lists(STEPS, max_size=40))
def test_the_persisted_index_never_claims_more_than_is_on_disk(
    steps: list[tuple[str, int, int]],
) -> None:
    host, model = Host(), Model()
    term = 1
    for kind, one, count in steps:
        if kind == "merge":
            term += 1
            place = min(one - 1, len(model.terms))
            host.log.merge(log_of([term] * count, model.first + place))
            model.terms[place:] = [term] * count
        elif kind == "restore":
            term += 1
            index = model.first - 1 + one
            host.log.restore(meta(index, term))
            model.first, model.terms = index + 1, []
        elif kind == "hand_out":
            model.hand_out(host)
        elif model.in_flight:
            model.persist(host)
        model.check(host)
    model.hand_out(host)
    while model.in_flight:
        model.persist(host)
    model.check(host)
    assert host.log.persisted == host.log.last_index
    assert host.log.applied == model.first - 1


def test_the_term_of_the_last_compacted_entry_is_still_known() -> None:
    log = Host(LOG, compacted=2, applied=2).log
    assert (log.first_index(), log.term(2), log.term(3)) == (3, Term(1), Term(2))
    with pytest.raises(IndexError):
        log.term(1)


# Snapshots


def test_a_restored_log_starts_after_the_snapshot_even_before_it_is_installed() -> None:
    host = Host(LOG, commit=2)
    host.log.restore(meta(9, 4))
    log = host.log
    assert (log.first_index(), log.last_index, log.last_term, log.term(9)) == (10, 9, 4, 4)
    assert (log.commit, log.applying, log.applied, log.persisted) == (9, 9, 0, 2)
    assert log.configurations.current == configuration(2)
    log.merge(log_of([4, 5], 10))
    assert (log.term(9), log.term(10), log.last_term) == (4, 4, 5)
    with pytest.raises(IndexError):
        log.term(8)
    assert log.find_conflict_by_term(11, 3, 0) == 8


@pytest.mark.parametrize("index", [1, 3])
def test_a_snapshot_that_undoes_a_commit_is_an_invariant_violation(index: int) -> None:
    with pytest.raises(InvariantViolation, match=f"a snapshot of {index} would undo"):
        Host(LOG, commit=3).log.restore(meta(index, 1))


def test_a_snapshot_is_handed_out_once_and_installed_when_persisted() -> None:
    host = Host(LOG, commit=2)
    host.log.restore(meta(9, 4))
    host.log.merge(log_of([4], 10))
    assert (host.log.snapshot is not None, host.log.is_installing) == (True, True)
    number = host.hand_out()
    assert host.storage.first_index() == 10
    assert (host.log.snapshot is not None, host.log.is_installing) == (False, True)
    host.log.on_persisted(number)
    assert (host.log.applied, host.log.persisted, host.log.is_installing) == (9, 10, False)


def test_a_conflict_after_a_snapshot_does_not_undo_the_snapshot() -> None:
    host = Host()
    host.log.restore(meta(9, 4))
    host.log.merge(log_of([4, 4], 10))
    number = host.hand_out()
    host.log.merge(log_of([5], 10))
    host.log.on_persisted(number)
    assert (host.log.persisted, host.log.applied, host.log.last_index) == (9, 9, 10)


def test_a_compacted_log_can_still_be_read_overwritten_and_compacted() -> None:
    host = Host(LOG, commit=4, applied=4, compacted=3)
    assert indexes(host.log.entries(4, 100)) == [4, 5]
    host.log.merge(log_of([4, 4], 5))
    host.hand_out()
    host.storage.compact(Index(4))
    assert (host.log.first_index(), host.log.term(4), host.log.term(5)) == (5, 3, 4)
    with pytest.raises(IndexError):
        host.log.entries(4, 100)
