"""Checks that a decoder raises only CodecError on bad input, and allocates little memory for it."""

import tracemalloc
from collections.abc import Callable

import pytest
from hypothesis import strategies as st

from kvstore.codec.byteslist import CodecError

Decoder = Callable[[bytes], object]

byte_strings = st.binary(max_size=12)
"""Short byte strings, so that empty strings, duplicates and separators are common."""


def assert_every_truncation_is_refused(decode: Decoder, data: bytes) -> None:
    decode(data)
    for length in range(len(data)):
        with pytest.raises(CodecError):
            decode(data[:length])


def assert_trailing_bytes_are_refused(decode: Decoder, data: bytes) -> None:
    with pytest.raises(CodecError):
        decode(data + b"\0")


def decodes(decode: Decoder, data: bytes) -> bool:
    """Whether `data` decodes; any exception but CodecError passes through and fails the test."""
    try:
        decode(data)
    except CodecError:
        return False
    return True


def assert_refused_without_allocating(decode: Decoder, data: bytes) -> None:
    tracemalloc.start()
    try:
        with pytest.raises(CodecError):
            decode(data)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 100_000
