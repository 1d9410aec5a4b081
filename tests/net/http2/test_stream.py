"""Reassembly of gRPC messages from fragments."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.net.http2.stream import Stream
from kvstore.net.status import CallFailed
from tests.net.http2.support import with_prefix


class Messages(Stream):
    def __init__(self) -> None:
        super().__init__(1, 0)
        self.found: list[bytes] = []

    def on_message(self, message: bytes) -> None:
        self.found.append(message)


def test_a_message_is_prefixed_with_a_zero_flag_and_its_length() -> None:
    assert with_prefix(b"abc") == b"\0\0\0\0\x03abc"
    assert with_prefix(b"") == bytes(5)


@given(
    st.lists(st.binary(max_size=40), max_size=8),
    st.lists(st.integers(min_value=0, max_value=400), max_size=30),
)
def test_messages_are_reassembled_however_they_are_fragmented(
    sent: list[bytes], cuts: list[int]
) -> None:
    stream = Messages()
    data = b"".join(map(with_prefix, sent))
    edges = sorted({0, len(data), *(cut for cut in cuts if cut < len(data))})
    for start, end in pairwise(edges):
        stream.feed_data(data[start:end], 1000)
    assert stream.found == sent
    assert not stream.partial


def test_only_the_incomplete_message_is_buffered() -> None:
    stream = Messages()
    stream.feed_data(with_prefix(b"first") + b"\0\0\0", 1000)
    assert (stream.found, len(stream.partial)) == ([b"first"], 3)
    stream.feed_data(b"\0\x04ab", 1000)
    assert (len(stream.partial), stream.wanted_bytes) == (7, 9)
    stream.feed_data(b"cd" + with_prefix(b"more")[:2], 1000)
    assert (stream.found, len(stream.partial)) == ([b"first", b"abcd"], 2)


def test_a_message_beyond_the_limit_is_refused_by_its_length_alone() -> None:
    stream = Messages()
    with pytest.raises(CallFailed, match="has 1001 bytes; the limit is 1000"):
        stream.feed_data(b"\0\0\0\x03\xe9", 1000)
    stream.feed_data(with_prefix(bytes(1000)), 1000)
    assert stream.found == [bytes(1000)]


def test_a_compressed_message_is_refused() -> None:
    with pytest.raises(CallFailed, match="compressed"):
        Messages().feed_data(b"\x01\0\0\0\0", 1000)
