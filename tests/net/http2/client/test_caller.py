"""The client side of a connection, on a fake transport: how calls end."""

import asyncio
from typing import Any

import pytest

from kvstore.net.http2 import frames
from kvstore.net.http2.frames import ErrorCode, FrameType, Setting
from kvstore.net.http2.headers import OK_TRAILERS, RESPONSE_BLOCK, decode, encode
from kvstore.net.status import CallFailed, Code
from tests.net.http2.support import (
    client_link,
    data_frame,
    holds,
    of_kind,
    path,
    response_frames,
    small_window,
    with_prefix,
)


async def test_a_unary_call_returns_its_response() -> None:
    client, _pipe = client_link()
    future = client.unary(path("Echo"), b"", None, bytes)
    client.data_received(response_frames(1, b"answer"))
    assert await future == b"answer"
    assert not client.streams


async def test_calls_above_the_last_stream_id_of_a_goaway_fail_and_the_others_continue() -> None:
    client, _pipe = client_link()
    first, second = (client.unary(path("Echo"), b"", None, bytes) for _ in range(2))
    client.data_received(frames.goaway(1, ErrorCode.NO_ERROR, "stopping"))
    assert not client.is_open
    with pytest.raises(CallFailed, match="the peer ends the connection: stopping"):
        await second
    client.data_received(response_frames(1, b"still"))
    assert await first == b"still"


async def test_a_first_goaway_that_names_all_streams_fails_none() -> None:
    client, _pipe = client_link()
    future = client.unary(path("Echo"), b"", None, bytes)
    client.data_received(frames.goaway(frames.STREAM_MAX, ErrorCode.NO_ERROR))
    assert not client.is_open
    assert not future.done()
    client.data_received(response_frames(1, b"yes"))
    assert await future == b"yes"


async def test_a_client_that_has_exhausted_its_stream_ids_opens_no_more_calls() -> None:
    client, pipe = client_link()
    client._next_stream_id = frames.STREAM_MAX
    assert holds(client.is_open)
    future = client.unary(path("Echo"), b"", None, bytes)
    assert pipe.take_frames()[0][2] == frames.STREAM_MAX
    assert not client.is_open
    with pytest.raises(CallFailed, match="the connection is closed"):
        await client.unary(path("Echo"), b"", None, bytes)
    client.data_received(response_frames(frames.STREAM_MAX, b"last"))
    assert await future == b"last"


async def test_a_client_respects_max_concurrent_streams() -> None:
    client, _pipe = client_link()
    client.data_received(frames.settings([(Setting.MAX_CONCURRENT_STREAMS, 1)]))
    future = client.unary(path("Echo"), b"", None, bytes)
    assert not client.is_open
    client.data_received(response_frames(1, b""))
    await future
    assert client.is_open


async def test_a_deadline_is_sent_and_enforced() -> None:
    client, pipe = client_link()
    future = client.unary(path("Wait"), b"", 0.01, bytes)
    with pytest.raises(CallFailed) as caught:
        await asyncio.wait_for(future, 20)
    assert caught.value.code is Code.DEADLINE_EXCEEDED
    head, _data, reset = pipe.take_frames()
    assert b"grpc-timeout\x0310m" in head[3]
    assert (reset[0], reset[2]) == (FrameType.RST_STREAM, 1)
    assert frames.read_uint32(reset[3]) == ErrorCode.CANCEL


async def test_timeouts_are_rounded_down_to_few_distinct_header_values() -> None:
    client, pipe = client_link()
    said: dict[str, int] = {}
    for timeout_ms in range(1, 60_000, 7):
        client.unary(path("Wait"), b"", timeout_ms / 1000, bytes).cancel()
        header = decode(of_kind(pipe.take_frames(), FrameType.HEADERS)[0][3])["grpc-timeout"]
        said[header] = timeout_ms
        assert timeout_ms * 0.984 <= int(header[:-1]) <= timeout_ms
        assert header.endswith("m")
        await asyncio.sleep(0)
    assert len(said) < 700


async def test_a_cancelled_call_is_reset() -> None:
    client, pipe = client_link()
    future = client.unary(path("Wait"), b"", None, bytes)
    pipe.take_frames()
    future.cancel()
    await asyncio.sleep(0)
    assert pipe.kinds() == [FrameType.RST_STREAM]
    assert not client.streams


UNUSABLE: dict[str, tuple[bytes, Code, str]] = {
    "two answers": (
        response_frames(1, b"a").replace(
            data_frame(1, with_prefix(b"a")), data_frame(1, bytes(10))
        ),
        Code.INTERNAL,
        "a unary call received a second response",
    ),
    "half an answer": (
        data_frame(1, with_prefix(b"abc")[:-1], is_last=True),
        Code.INTERNAL,
        "the last message is truncated",
    ),
    "a compressed one": (data_frame(1, b"\x01\0\0\0\0"), Code.INTERNAL, "compressed"),
    "one too large": (
        data_frame(1, b"\0\x7f\0\0\0"),
        Code.RESOURCE_EXHAUSTED,
        "the limit is",
    ),
    "no status": (
        data_frame(1, with_prefix(b""), is_last=True),
        Code.UNKNOWN,
        "without a status",
    ),
    "an unknown status": (
        frames.frame(FrameType.HEADERS, 5, 1, encode([(":status", "200"), ("grpc-status", "99")])),
        Code.UNKNOWN,
        "",
    ),
    "a web server's": (
        frames.frame(FrameType.HEADERS, 5, 1, encode([(":status", "503")])),
        Code.UNAVAILABLE,
        "HTTP status 503",
    ),
    "a refusal": (
        frames.reset_stream(1, ErrorCode.REFUSED_STREAM),
        Code.UNAVAILABLE,
        "code 7",
    ),
    "a cancellation": (
        frames.reset_stream(1, ErrorCode.CANCEL),
        Code.CANCELLED,
        "code 8",
    ),
    "another reset": (
        frames.reset_stream(1, ErrorCode.PROTOCOL_ERROR),
        Code.INTERNAL,
        "code 1",
    ),
}


@pytest.mark.parametrize("name", list(UNUSABLE))
async def test_an_invalid_response_or_a_reset_fails_only_its_call(name: str) -> None:
    data, code, sentence = UNUSABLE[name]
    client, _pipe = client_link()
    future, other = (client.unary(path("Echo"), b"", None, bytes) for _ in range(2))
    client.data_received(data)
    with pytest.raises(CallFailed) as caught:
        await asyncio.wait_for(future, 20)
    assert caught.value.code is code
    assert sentence in str(caught.value.details)
    assert client.waiting_bytes == 0
    client.data_received(response_frames(3, b"fine"))
    assert await other == b"fine"


async def test_status_ok_without_a_response_is_a_failure() -> None:
    client, _pipe = client_link()
    future = client.unary(path("Echo"), b"", None, bytes)
    client.data_received(frames.frame(FrameType.HEADERS, 5, 1, RESPONSE_BLOCK + OK_TRAILERS))
    with pytest.raises(CallFailed, match="the response is missing"):
        await future


async def test_a_response_that_cannot_be_decoded_is_a_failure() -> None:
    def refuse(_data: bytes) -> Any:
        raise RuntimeError("nonsense")

    client, _pipe = client_link()
    future = client.unary(path("Echo"), b"", None, refuse)
    client.data_received(response_frames(1, b"x"))
    with pytest.raises(CallFailed, match="unreadable: nonsense"):
        await future


async def test_an_early_response_resets_the_rest_of_the_request() -> None:
    client, pipe = client_link()
    small_window(client, 10)
    future = client.unary(path("Echo"), bytes(100), None, bytes)
    pipe.take_frames()
    client.data_received(response_frames(1, b"early"))
    assert await future == b"early"
    assert pipe.kinds() == [FrameType.RST_STREAM]
    assert not client.outflow.is_full


async def test_a_lost_connection_fails_all_its_calls() -> None:
    client, _pipe = client_link()
    futures = [client.unary(path("Echo"), b"", None, bytes) for _ in range(3)]
    ended: list[tuple[Code, str]] = []
    client.open_stream(path("Count"), lambda *end: ended.append(end))
    client.connection_lost(None)
    assert ended == [(Code.UNAVAILABLE, "the peer closed the connection")]
    for future in futures:
        with pytest.raises(CallFailed, match="the peer closed the connection"):
            await future
