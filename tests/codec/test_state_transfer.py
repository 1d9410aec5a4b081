"""The stream of a Raft snapshot: records, split into chunks at any byte."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.codec.byteslist import CodecError, checksum
from kvstore.codec.peer.snapshot import RECORD_BYTES_MAX, decode_complete_records, encode_records

RECORDS = st.lists(st.tuples(st.binary(max_size=20), st.binary(max_size=40)), max_size=8)


def test_the_bytes_of_a_record_are_as_documented() -> None:
    assert encode_records(0, [b"ab"], [b"c"]).hex() == "0200000001000000616263"
    assert encode_records(1, [b"xab"], [b"c"]).hex() == "0200000001000000616263"


def test_a_checksum_is_crc32c() -> None:
    assert checksum(b"123456789") == 0xE3069283


@given(RECORDS, st.data())
def test_records_round_trip_however_the_stream_is_split(
    records: list[tuple[bytes, bytes]], data: st.DataObject
) -> None:
    stream = encode_records(0, *zip(*records, strict=True)) if records else b""
    found: list[tuple[bytes, bytes]] = []
    buffer = bytearray()
    while stream:
        cut = data.draw(st.integers(1, len(stream)))
        buffer += stream[:cut]
        stream = stream[cut:]
        keys, values, end = decode_complete_records(buffer)
        found += zip(keys, values, strict=True)
        del buffer[:end]
    assert found == records
    assert not buffer


def test_an_oversized_record_is_refused_before_its_body_arrives() -> None:
    too_large = bytearray(RECORD_BYTES_MAX.to_bytes(4, "little") * 2)
    with pytest.raises(CodecError, match="is too large"):
        decode_complete_records(too_large)
    after_another = bytearray(encode_records(0, [b"k"], [b"v"])) + too_large
    assert decode_complete_records(after_another) == (
        [b"k"],
        [b"v"],
        len(after_another) - len(too_large),
    )
