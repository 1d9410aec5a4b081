"""On a thin link, small messages and pings overtake large messages, and a connection stays open
while its bytes move."""

import asyncio
import socket
import sys
from itertools import product

import pytest

from kvstore.net.http2 import connection, frames, outflow
from kvstore.net.http2.frames import FrameType, Setting
from kvstore.net.http2.outflow import FlowControlledWriter
from kvstore.tcp_options import has_sent_all
from tests.net.http2.support import (
    FakeTransport,
    Service,
    call_frames,
    client_link,
    of_kind,
    path,
    server_link,
    with_prefix,
)
from tests.support.waiting import until

WIDE_OPEN = frames.settings(
    [(Setting.INITIAL_WINDOW_SIZE, 1 << 30), (Setting.MAX_FRAME_SIZE, frames.FRAME_BYTES_MAX)]
) + frames.window_update(0, 1 << 30)


class ThinSocket:
    """Makes a link's transport refuse data beyond 16 KiB, until the test drains it."""

    def __init__(self, end: connection.Connection, pipe: FakeTransport) -> None:
        end.data_received(WIDE_OPEN)
        pipe.take_frames()
        self.end, self.pipe, self._write = end, pipe, pipe.write
        pipe.write = self.write

    def write(self, data: bytes) -> None:
        self._write(data)
        self.pipe.unwritten_bytes += len(data)
        if self.pipe.unwritten_bytes > 16 << 10 and not self.end.outflow.is_transport_full:
            self.end.pause_writing()

    def drain(self, took_s: float = 0.06) -> list[tuple[int, bytes]]:
        """Returns the streams and payloads of the DATA frames that were waiting."""
        sent = of_kind(self.pipe.take_frames(), FrameType.DATA)
        self.pipe.unwritten_bytes = 0
        if self.end.outflow.is_transport_full:
            self.end.outflow._full_since_s = self.end.loop.time() - took_s
            self.end.resume_writing()
        return [(number, payload) for _, _, number, payload in sent]


async def test_a_small_request_and_a_ping_overtake_a_large_request() -> None:
    client, pipe = client_link()
    thin = ThinSocket(client, pipe)
    large = bytes(range(256)) * 4096
    client.unary(path("Echo"), large, None, bytes)
    client.unary(path("Echo"), b"small", None, bytes)
    client.ping()
    assert len(pipe.written) < 40_000
    assert frames.frame(FrameType.PING, 0, 0, bytes(8)) in pipe.written
    sent = thin.drain()
    assert sent[-1] == (3, with_prefix(b"small"))
    while more := thin.drain():
        sent += more
    assert b"".join(payload for number, payload in sent if number == 1) == with_prefix(large)
    client.cancel_all()


async def test_large_messages_are_sent_one_after_the_other() -> None:
    client, pipe = client_link()
    thin = ThinSocket(client, pipe)
    for _ in range(3):
        client.unary(path("Echo"), bytes(200_000), None, bytes)
    numbers = []
    while sent := thin.drain():
        numbers += [number for number, _ in sent]
    assert numbers == sorted(numbers)
    assert set(numbers) == {1, 3, 5}
    client.cancel_all()


@pytest.mark.parametrize(("took_s", "size"), [(1.0, 16 << 10), (-1.0, frames.FRAME_BYTES_MAX)])
async def test_slices_shrink_on_a_slow_link_and_grow_on_a_fast_one(took_s, size) -> None:
    client, pipe = client_link()
    thin = ThinSocket(client, pipe)
    client.unary(path("Echo"), bytes(4 << 20), None, bytes)
    for _ in range(5):
        thin.drain(took_s)
    assert len(thin.drain(took_s)[0][1]) == size
    client.cancel_all()


@pytest.mark.parametrize("has_left", list(product([False, True], repeat=4)))
async def test_only_a_slice_that_has_left_the_socket_doubles_the_next(
    monkeypatch, has_left
) -> None:
    client, pipe = client_link()
    client.data_received(WIDE_OPEN)
    for _ in range(2):  # each message begins with a small slice
        answers = iter(has_left)
        monkeypatch.setattr(outflow, "has_sent_all", lambda _, left=answers: next(left, False))
        client.unary(path("Echo"), bytes(1 << 20), None, bytes)
        sizes = [len(each[3]) for each in of_kind(pipe.take_frames(), FrameType.DATA)]
        expected = [32 << 10]
        for is_gone in has_left:
            expected.append(min(2 * expected[-1], frames.FRAME_BYTES_MAX) if is_gone else 32 << 10)
        assert sizes[:5] == expected
    client.cancel_all()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports the unsent bytes")
async def test_bytes_that_wait_in_a_socket_do_not_count_as_sent() -> None:
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listening:
        transport, _ = await loop.create_connection(asyncio.Protocol, *listening.getsockname())
        transport.write(b"small")
        await until(lambda: has_sent_all(transport))
        while has_sent_all(transport):  # until the window of the peer is full
            transport.write(bytes(1000))
        assert not transport.get_write_buffer_size()
        transport.abort()
        await asyncio.sleep(0)


async def test_a_stream_of_small_responses_goes_on_beside_a_large_response() -> None:
    server, pipe = server_link(Service())
    thin = ThinSocket(server, pipe)
    server.data_received(call_frames(1, "Size", b"9000000"))
    await until(lambda: server.outflow.is_transport_full)
    server.data_received(call_frames(3, "Many", b"event"))
    await until(lambda: thin.drain() and 3 not in server.streams)
    assert 1 in server.streams
    await server.stop(None)


async def test_a_socket_that_drains_is_a_sign_of_life() -> None:
    client, pipe = client_link()
    thin = ThinSocket(client, pipe)
    client.unary(path("Echo"), bytes(1 << 20), None, bytes)
    client.on_keep_alive_check()
    assert not client.has_received
    thin.drain()
    assert client.has_received
    client.cancel_all()


async def test_a_closed_connection_is_aborted_only_when_it_stops_draining(monkeypatch) -> None:
    monkeypatch.setattr(connection, "_LINGER_S", 0.001)
    pipe = FakeTransport()
    sizes = [500, 400, 300, 200, 200]
    pipe.get_write_buffer_size = lambda: sizes.pop(0)
    connection.close_with_linger(pipe)
    await until(lambda: pipe.is_aborted)
    await asyncio.sleep(0)
    assert not sizes


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has TCP_THIN_LINEAR_TIMEOUTS")
async def test_a_socket_has_a_short_queue_and_resends_lost_heartbeats_without_backoff() -> None:
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listening:
        transport, _ = await loop.create_connection(asyncio.Protocol, *listening.getsockname())
        FlowControlledWriter(loop).attach(transport)
        ours = transport.get_extra_info("socket")
        assert (
            ours.getsockopt(socket.IPPROTO_TCP, getattr(socket, "TCP_NOTSENT_LOWAT", 25))
            == 32 << 10
        )
        assert ours.getsockopt(socket.IPPROTO_TCP, getattr(socket, "TCP_THIN_LINEAR_TIMEOUTS", 16))
        transport.abort()
        await asyncio.sleep(0)
