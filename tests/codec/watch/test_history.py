"""The retention command and the stored head of a watch history. The formats must be stable."""

import pytest

from kvstore.codec.byteslist import CodecError
from kvstore.codec.watch.history import (
    HistoryHead,
    HistoryPoint,
    RetentionCommand,
    decode_head,
    decode_retention,
    encode_head,
    encode_retention,
)

RETENTION = RetentionCommand(is_enabled=True, trim_through=7, previous=True)
RETENTION_BYTES = bytes.fromhex("01 03 0700000000000000")
HEAD = HistoryHead((HistoryPoint(1, 2, 3), HistoryPoint(4, 5, 6)), previous=True)
HEAD_BYTES = bytes.fromhex(
    "01 02 02000000"  # format, with previous records, two points
    "0100000000000000 0200000000000000 0300000000000000"  # clock, revision, bytes
    "0400000000000000 0500000000000000 0600000000000000"
)


def test_the_bytes_of_a_retention_command_and_a_history_head_are_as_documented() -> None:
    assert encode_retention(RETENTION) == RETENTION_BYTES
    assert decode_retention(RETENTION_BYTES) == RETENTION
    assert encode_head(HEAD) == HEAD_BYTES
    assert decode_head(HEAD_BYTES) == HEAD


def test_truncations_trailing_bytes_and_unknown_formats_are_refused() -> None:
    for decode, data in ((decode_retention, RETENTION_BYTES), (decode_head, HEAD_BYTES)):
        for end in range(len(data)):
            with pytest.raises(CodecError):
                decode(data[:end])
        with pytest.raises(CodecError):
            decode(data + b"\0")
        with pytest.raises(CodecError):
            decode(b"\2" + data[1:])


def test_a_history_head_without_points_is_refused() -> None:
    with pytest.raises(CodecError):
        decode_head(HEAD_BYTES[:2] + bytes(4))
