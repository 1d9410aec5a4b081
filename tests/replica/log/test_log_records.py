"""The payloads of the commit log's records. Their encoding must never change."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.cluster.ids import GroupId, Index, ReplicaId, Term, member_of
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.cluster.raft.ready import HardState
from kvstore.codec.byteslist import CodecError
from kvstore.server.commitlog.commit_log import LogPosition, LogRecord
from kvstore.server.replica.log.log_records import (
    Bounds,
    MemberEpoch,
    RecordKind,
    decode_bounds,
    decode_entries,
    decode_entry_heads,
    decode_hard_state,
    decode_member_epoch,
    encode_bounds,
    encode_entries,
    encode_hard_state,
    member_epoch_records,
)
from kvstore.server.replica.startup import ReplayedLogs

U64 = st.integers(0, (1 << 64) - 1)


@st.composite
def runs(draw: st.DrawFn) -> list[Entry]:
    first = draw(st.integers(1, 1 << 60))
    count = draw(st.integers(1, 6))
    return [
        Entry(
            Index(first + i),
            Term(draw(U64)),
            draw(st.sampled_from(EntryKind)),
            draw(st.binary(max_size=40)),
        )
        for i in range(count)
    ]


@given(runs())
def test_entries_round_trip(run: list[Entry]) -> None:
    payload = encode_entries(run)
    assert decode_entries(payload) == run
    first, terms, kinds = decode_entry_heads(payload)
    assert (first, list(terms)) == (run[0].index, [entry.term for entry in run])
    assert list(kinds) == [entry.kind for entry in run]


@given(U64, st.none() | st.integers(1, 1 << 60), U64)
def test_hard_state_round_trips(term: int, vote: int | None, commit: int) -> None:
    state = HardState(Term(term), None if vote is None else ReplicaId(vote), Index(commit))
    assert decode_hard_state(encode_hard_state(state)) == state


@given(U64, U64)
def test_bounds_round_trip(index: int, term: int) -> None:
    bounds = Bounds(Index(index), Term(term))
    assert decode_bounds(encode_bounds(bounds)) == bounds


def test_the_encoding_matches_the_documented_format() -> None:
    entry = Entry(Index(7), Term(3), EntryKind.NORMAL, b"abc")
    assert encode_entries([entry]).hex() == (
        "0700000000000000010000000300000000000000000100000003000000616263"
    )
    assert encode_hard_state(HardState(Term(3), ReplicaId(2), Index(6))).hex() == (
        "030000000000000002000000000000000600000000000000"
    )
    assert encode_bounds(Bounds(Index(7), Term(3))).hex() == "07000000000000000300000000000000"


@given(runs(), st.data())
def test_a_truncated_payload_is_rejected(run: list[Entry], data: st.DataObject) -> None:
    payload = encode_entries(run)
    cut = data.draw(st.integers(0, len(payload) - 1))
    with pytest.raises(CodecError):
        decode_entries(payload[:cut])


@pytest.mark.parametrize("length", [0, 23, 25])
def test_a_hard_state_of_another_length_is_refused(length: int) -> None:
    with pytest.raises(CodecError, match=f"not {length}"):
        decode_hard_state(bytes(length))


@pytest.mark.parametrize("length", [0, 15, 17])
def test_bounds_of_another_length_are_refused(length: int) -> None:
    with pytest.raises(CodecError, match=f"not {length}"):
        decode_bounds(bytes(length))


GROUP, ME = GroupId(3), ReplicaId(2)
POSITION = LogPosition(1, 0, 0)
FIRST = Entry(Index(1), Term(1), EntryKind.NORMAL, b"")
FOUNDER, LATER = member_of(ME, 0), member_of(ME, 9)


def replayed(*records: LogRecord) -> ReplayedLogs:
    logs = ReplayedLogs()
    for record in records:
        logs.visit(record, POSITION)
    return logs


def written(term: int) -> list[LogRecord]:
    """Returns the records that a new replica writes: its hard state and one entry."""
    state = HardState(Term(term), None, Index(0))
    return [
        LogRecord(GROUP, RecordKind.HARD_STATE, encode_hard_state(state)),
        LogRecord(GROUP, RecordKind.ENTRIES, encode_entries([FIRST])),
    ]


def test_member_epochs_round_trip() -> None:
    for member_epoch in (MemberEpoch(FOUNDER), MemberEpoch(LATER, has_left=True)):
        (*void, record) = member_epoch_records(GROUP, member_epoch)
        assert decode_member_epoch(record.payload) == member_epoch
        assert [each.payload for each in void] == [b"", b""]
    assert member_epoch_records(GROUP, MemberEpoch(LATER))[-1].payload.hex() == "020000000900000000"
    with pytest.raises(CodecError, match="not 8"):
        decode_member_epoch(bytes(8))


def test_a_log_without_a_member_epoch_record_belongs_to_epoch_zero() -> None:
    assert replayed(*written(1)).member_epoch(GROUP, ME) == MemberEpoch(FOUNDER)
    assert replayed().member_epoch(GROUP, ME) is None


def test_recovery_discards_records_that_precede_a_member_epoch_record() -> None:
    left = member_epoch_records(GROUP, MemberEpoch(FOUNDER, has_left=True))
    logs = replayed(*written(4), *left)
    assert logs.member_epoch(GROUP, ME) == MemberEpoch(FOUNDER, has_left=True)
    assert logs.first_segment is None
    log, state = logs.take(GROUP)
    assert (log.last_index(), state) == (0, HardState())


def test_a_member_epoch_record_that_a_segment_repeats_discards_nothing() -> None:
    came = member_epoch_records(GROUP, MemberEpoch(LATER))
    log, state = replayed(*came, *written(4), came[-1]).take(GROUP)
    assert (log.last_index(), state.term) == (1, 4)
