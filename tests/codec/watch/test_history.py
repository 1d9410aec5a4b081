"""What is ordered and stored about a history. These bytes are forever."""

from __future__ import annotations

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

ORDER = RetentionCommand(is_enabled=True, trim_through=7, previous=True)
ORDER_BYTES = bytes.fromhex("01 03 0700000000000000")
HEAD = HistoryHead((HistoryPoint(1, 2, 3), HistoryPoint(4, 5, 6)), previous=True)
HEAD_BYTES = bytes.fromhex(
    "01 02 02000000"  # format, with previous records, two points
    "0100000000000000 0200000000000000 0300000000000000"  # clock, revision, bytes
    "0400000000000000 0500000000000000 0600000000000000"
)


def test_the_bytes_are_as_documented() -> None:
    assert encode_retention(ORDER) == ORDER_BYTES
    assert decode_retention(ORDER_BYTES) == ORDER
    assert encode_head(HEAD) == HEAD_BYTES
    assert decode_head(HEAD_BYTES) == HEAD


def test_what_was_cut_or_grew_or_is_of_another_format_is_refused() -> None:
    for decode, data in ((decode_retention, ORDER_BYTES), (decode_head, HEAD_BYTES)):
        for end in range(len(data)):
            with pytest.raises(CodecError):
                decode(data[:end])
        with pytest.raises(CodecError):
            decode(data + b"\0")
        with pytest.raises(CodecError):
            decode(b"\2" + data[1:])


def test_a_history_begins_somewhere() -> None:
    with pytest.raises(CodecError):
        decode_head(HEAD_BYTES[:2] + bytes(4))
