"""Keep-alive: a silent peer is pinged and then disconnected, unless it had no chance to reply."""

import asyncio

import pytest

from kvstore.net.http2 import connection, frames, server_end
from kvstore.net.http2.frames import FrameType
from kvstore.net.status import CallFailed, Code
from tests.net.http2.support import (
    SETTINGS,
    Service,
    call_frames,
    client_link,
    data_frame,
    headers_frame,
    path,
    server_link,
    with_prefix,
)
from tests.support.waiting import until


async def test_a_silent_peer_is_pinged_and_then_disconnected() -> None:
    client, pipe = client_link()
    future = client.unary(path("Wait"), b"", None, bytes)
    pipe.take_frames()
    client.keep_alive(0.02, 0.02)
    with pytest.raises(CallFailed, match=r"did not answer within 0\.02 s") as caught:
        await asyncio.wait_for(future, 20)
    assert caught.value.code is Code.UNAVAILABLE
    assert pipe.take_frames() == [(FrameType.PING, 0, 0, bytes(8))]
    assert pipe.is_aborted, "the peer will never read the buffered bytes"


async def test_a_peer_that_acknowledges_pings_stays_connected() -> None:
    client, pipe = client_link()
    client.unary(path("Wait"), b"", None, bytes)
    pipe.take_frames()
    client.keep_alive(0.01, 1.0)
    for _ in range(3):
        await until(lambda: pipe.kinds() == [FrameType.PING])
        client.data_received(frames.frame(FrameType.PING, frames.ACK, 0, bytes(8)))
    assert not client.is_closed
    client.disconnect("done")


async def test_without_calls_only_the_server_sends_pings() -> None:
    client, client_pipe = client_link()
    server, server_pipe = server_link(Service())
    client.keep_alive(0.001, 0.001)
    server.keep_alive(0.001, 0.001, without_calls=True)
    await until(lambda: server.is_closed)
    assert server_pipe.kinds()[0] == FrameType.PING
    assert client_pipe.take_frames() == []
    assert not client.is_closed
    client.disconnect("done")


async def test_a_peer_that_drains_the_write_buffer_stays_connected() -> None:
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + call_frames(1, "Wait"))
    pipe.unwritten_bytes = 1 << 30
    looks = 0

    def look() -> int:
        nonlocal looks
        looks += 1
        pipe.unwritten_bytes -= 1
        return pipe.unwritten_bytes

    pipe.get_write_buffer_size = look  # type: ignore[method-assign]
    server.keep_alive(0.001, 0.001)
    await until(lambda: looks > 10)
    assert not server.is_closed
    pipe.get_write_buffer_size = lambda: 1 << 30  # type: ignore[method-assign]
    await until(lambda: server.is_closed)


async def test_a_peer_is_not_pinged_or_disconnected_while_reading_is_paused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_end, "_INBOX_BYTES_MAX", 10)
    server, pipe = server_link(Service())
    looks = 0

    def look() -> int:
        nonlocal looks
        looks += 1
        return 0

    pipe.get_write_buffer_size = look  # type: ignore[method-assign]
    server.data_received(
        SETTINGS + headers_frame(1, "Slow") + data_frame(1, with_prefix(bytes(99)))
    )
    pipe.take_frames()
    server.keep_alive(0.001, 0.001)
    await until(lambda: looks > 10)
    assert pipe.take_frames() == []
    assert not server.is_closed
    await server.stop(None)


async def test_a_closing_connection_is_aborted_after_the_linger_timeout(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "_LINGER_S", 0.01)
    server, pipe = server_link(Service())
    pipe.unwritten_bytes = 100
    server.disconnect("done")
    assert not pipe.is_aborted
    await until(lambda: pipe.is_aborted)
