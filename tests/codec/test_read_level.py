"""The encoding of reads that any replica may serve, and of their bounds."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.codec.byteslist import CodecError
from kvstore.codec.read_level import (
    decode_level_read,
    encode_level_read,
    split_bound,
    with_bound,
)

U64 = st.integers(0, (1 << 64) - 1)


@given(U64, st.lists(st.binary(max_size=9), min_size=1, max_size=5))
def test_a_read_round_trips_and_is_refused_if_truncated_or_extended(
    bound: int, keys: list[bytes]
) -> None:
    body = encode_level_read(bound, keys)
    assert decode_level_read(body) == (bound, keys)
    for broken in (body[:-1], body[:11], body[:4], b"", body + b"\0"):
        with pytest.raises(CodecError):
            decode_level_read(broken)


@given(U64, st.binary(max_size=20))
def test_a_bound_and_its_payload_round_trip(bound: int, encoded: bytes) -> None:
    assert split_bound(with_bound(bound, encoded)) == (bound, encoded)


def test_a_truncated_bound_is_refused() -> None:
    with pytest.raises(CodecError, match="7 bytes do not begin with a bound"):
        split_bound(bytes(7))


def test_a_read_without_keys_is_refused() -> None:
    with pytest.raises(CodecError, match="one key or more"):
        decode_level_read(encode_level_read(1, []))
