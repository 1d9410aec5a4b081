"""Scrub marks: log entries that make replicas compare their data, and change nothing."""

import pytest

from kvstore.cluster.ids import Index, Term
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import OperationKind, decode_command, encode_command
from kvstore.codec.peer.scrub import encode_mark, is_at_full_speed, is_mark


def entry(data: bytes, kind: EntryKind = EntryKind.NORMAL) -> Entry:
    return Entry(Index(1), Term(1), kind, data)


def test_the_bytes_of_marks_are_as_documented() -> None:
    assert encode_mark(at_full_speed=False) == b"\x02\x00"
    assert encode_mark(at_full_speed=True) == b"\x02\x01"


@pytest.mark.parametrize("at_full_pace", [True, False])
def test_a_mark_is_recognized_and_does_not_decode_as_a_command(at_full_pace: bool) -> None:
    mark = encode_mark(at_full_speed=at_full_pace)
    assert is_mark(entry(mark))
    assert is_at_full_speed(mark) is at_full_pace
    with pytest.raises(CodecError):
        decode_command(mark)


@pytest.mark.parametrize(
    "other",
    [
        entry(b""),
        entry(b"\x02"),
        entry(b"\x01\x00"),
        entry(b"\x02\x00\x00"),
        entry(b"\x02\x00", EntryKind.MEMBERSHIP),
        entry(encode_command(b"", [], [])),
        entry(encode_command(bytes((OperationKind.PUT,)), [b"a"], [b"b"])),
    ],
)
def test_no_other_entry_is_recognized_as_a_mark(other: Entry) -> None:
    assert not is_mark(other)


@pytest.mark.parametrize("data", [b"", b"\x02", b"\x02\x02", b"\x01\x00", b"\x02\x00\x00"])
def test_an_unknown_mark_is_refused(data: bytes) -> None:
    with pytest.raises(CodecError, match="not a known scrub mark"):
        is_at_full_speed(data)
