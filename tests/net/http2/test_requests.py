"""Unusual requests fail as gRPC and RFC 9113 specify, without affecting other calls."""

import gzip
import zlib
from collections.abc import AsyncIterator, Iterable

import pytest
from hpack import Decoder, Encoder

from kvstore.net.http2 import frames
from kvstore.net.http2 import headers as blocks
from kvstore.net.http2.frames import ErrorCode, FrameType
from kvstore.net.status import CallFailed, Code
from tests.net.http2.support import (
    GRPC,
    SETTINGS,
    Service,
    block_frames,
    call_frames,
    client_link,
    data_frame,
    goaway_code,
    of_kind,
    path,
    response_frames,
    server_link,
    with_prefix,
)
from tests.support.waiting import until

Header = tuple[str, str | bytes]


class Caller:
    """A client connection to a server, with an unrelated call in flight."""

    def __init__(self) -> None:
        self.service = Service()
        self.link, self.pipe = server_link(self.service)
        self.link.data_received(SETTINGS + call_frames(1, "Wait"))
        self.encoder = Encoder()
        self._number = 1

    async def call(
        self,
        more: Iterable[Header] = (),
        message: bytes = b"x",
        flag: int = 0,
        method: str = "Echo",
    ) -> dict[str, str]:
        """Makes a call and returns the headers and trailers of its response."""
        self._number += 2
        headers = {**dict(GRPC), ":path": path(method), **dict(more)}
        block = self.encoder.encode(headers, huffman=False)
        data = bytes((flag,)) + with_prefix(message)[1:]
        self.link.data_received(
            block_frames(self._number, block) + data_frame(self._number, data, is_last=True)
        )
        await until(lambda: self._number not in self.link.streams)
        assert 1 in self.link.streams, "the other call has ended"
        found = of_kind(self.pipe.take_frames(), FrameType.HEADERS)
        return dict(pair for *_, payload in found for pair in Decoder().decode(payload))


@pytest.fixture
async def caller() -> AsyncIterator[Caller]:
    caller = Caller()
    yield caller
    await caller.link.stop(None)


def status_of(response: dict[str, str]) -> tuple[int, Code, str | None]:
    return (
        int(response[":status"]),
        Code(int(response["grpc-status"])),
        response.get("kvstore-outcome"),
    )


OK = (200, Code.OK, None)


@pytest.mark.parametrize(
    "header",
    [
        ("x-user", b"Jos\xe9"),
        ("x-user", "x" * 16_000),
        ("content-type", "application/grpc+proto"),
        ("content-type", "Application/gRPC; charset=utf-8"),
        ("grpc-encoding", "snappy"),  # no message uses it
        ("kvstore-node", "n1"),
    ],
    ids=lambda header: repr(header)[:50],
)
async def test_unusual_headers_are_accepted(caller: Caller, header: Header) -> None:
    assert status_of(await caller.call([header])) == OK


@pytest.mark.parametrize(
    ("header", "status", "code"),
    [
        (("content-type", "text/plain"), 415, Code.INTERNAL),
        (("content-type", "application/grpc-web"), 415, Code.INTERNAL),
        (("content-type", "application/grpc+json"), 415, Code.INTERNAL),
        ((":method", "GET"), 405, Code.INTERNAL),
        ((":path", b"/\xff"), 200, Code.UNIMPLEMENTED),
        (("grpc-timeout", b"1\xe9"), 200, Code.INTERNAL),
        (("kvstore-node", "n2"), 200, Code.UNAVAILABLE),
    ],
)
async def test_a_refused_request_reaches_no_handler(
    caller: Caller, header: Header, status: int, code: Code
) -> None:
    response = await caller.call([("grpc-timeout", "9S"), header])
    assert status_of(response) == (status, code, "definite")
    assert caller.service.left_s is None


@pytest.mark.parametrize("size", [17 << 10, 60 << 10])
async def test_large_headers_fail_their_call_and_keep_the_table(caller: Caller, size: int) -> None:
    assert status_of(await caller.call()) == OK
    response = await caller.call([("x-long", "x" * size), ("x-new", "entry")])
    assert status_of(response) == (431, Code.RESOURCE_EXHAUSTED, "definite")
    assert status_of(await caller.call([("x-new", "entry")])) == OK


async def test_huge_headers_are_not_kept(caller: Caller) -> None:
    caller.encoder.header_table_size = 0
    response = await caller.call([("x-long", "x" * (4 << 20))])
    assert status_of(response) == (431, Code.RESOURCE_EXHAUSTED, "definite")
    assert status_of(await caller.call()) == OK


async def test_a_table_that_huge_headers_may_have_changed_is_not_used(caller: Caller) -> None:
    await caller.call([("x-user", "ada")])
    await caller.call([("x-long", "x" * (1 << 20))])
    caller.link.data_received(frames.headers(99, b"\xbe"))  # the newest entry
    assert goaway_code(caller.pipe) is ErrorCode.COMPRESSION_ERROR


def test_large_blocks_are_not_cached() -> None:
    block = blocks.encode([("x-long", "x" * 2000)])
    assert blocks.decode(block) is not blocks.decode(block)


async def test_large_headers_of_a_response_fail_one_call() -> None:
    link, _pipe = client_link()
    first, second = (link.unary(path("Echo"), b"", None, bytes) for _ in range(2))
    link.data_received(block_frames(1, blocks.encode([("set-cookie", "x" * 100_000)])))
    link.data_received(response_frames(3, b"fine"))
    with pytest.raises(CallFailed, match="headers are too large"):
        await first
    assert await second == b"fine"


@pytest.mark.parametrize(
    ("encoding", "flag", "message", "end"),
    [
        ("gzip", 1, gzip.compress(b"x"), OK),
        ("deflate", 1, zlib.compress(b"x"), OK),
        ("identity", 1, gzip.compress(b"x"), (200, Code.INTERNAL, "definite")),
        ("gzip", 1, b"no gzip", (200, Code.INTERNAL, "definite")),
        ("gzip", 1, gzip.compress(b"x")[:-4], (200, Code.INTERNAL, "definite")),
        ("gzip", 2, gzip.compress(b"x"), (200, Code.INTERNAL, "definite")),
    ],
    ids=["gzip", "deflate", "no encoding", "damaged", "cut", "flag"],
)
async def test_valid_compressed_messages_are_accepted_and_invalid_ones_refused(
    caller: Caller, encoding: str, flag: int, message: bytes, end: object
) -> None:
    assert status_of(await caller.call([("grpc-encoding", encoding)], message, flag)) == end


async def test_a_refused_compression_names_the_accepted_ones(caller: Caller) -> None:
    response = await caller.call([("grpc-encoding", "snappy")], flag=1)
    assert status_of(response) == (200, Code.UNIMPLEMENTED, "definite")
    assert response["grpc-accept-encoding"] == "identity,gzip,deflate"


async def test_an_unexpected_exception_in_a_handler_has_an_unknown_outcome(caller: Caller) -> None:
    assert status_of(await caller.call(method="Break")) == (200, Code.UNKNOWN, "unknown")


async def test_a_stopping_node_fails_running_calls_as_unavailable(caller: Caller) -> None:
    await until(lambda: caller.service.running)
    await caller.link.stop(None)
    ((*_, block),) = of_kind(caller.pipe.take_frames(), FrameType.HEADERS)
    assert status_of(dict(Decoder().decode(block))) == (200, Code.UNAVAILABLE, "unknown")


async def test_a_stopping_node_sends_no_trailers_after_a_partial_message() -> None:
    link, pipe = server_link(Service())
    link.data_received(SETTINGS + call_frames(1, "Endless"))
    await until(lambda: link.streams[1].unsent)
    pipe.take_frames()
    await link.stop(None)
    assert pipe.kinds() == [FrameType.GOAWAY]
    assert pipe.is_shut
