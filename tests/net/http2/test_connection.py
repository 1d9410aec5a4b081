"""A connection on a fake transport: its handshake, protocol violations and floods."""

from typing import Any

import pytest
from hpack import Encoder

from kvstore.net.http2 import connection, frames, serving
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.frames import ErrorCode, FrameType, Setting
from tests.net.http2.support import (
    GRPC,
    SETTINGS,
    FakeTransport,
    Service,
    call_frames,
    client_link,
    data_frame,
    goaway_code,
    headers_frame,
    of_kind,
    path,
    server_link,
    with_prefix,
)
from tests.support.waiting import until


async def test_the_client_preface_advertises_its_settings_and_the_direct_extension() -> None:
    client, pipe = ClientConnection("host:1"), FakeTransport()
    client.connection_made(pipe)
    assert pipe.written.startswith(frames.PREFACE)
    (kind, _, _, payload), window = pipe.take_frames()
    advertised = dict(frames.read_settings(payload))
    assert kind == FrameType.SETTINGS
    assert advertised == {
        Setting.HEADER_TABLE_SIZE: 0,
        Setting.ENABLE_PUSH: 0,
        Setting.INITIAL_WINDOW_SIZE: frames.WINDOW_MAX,
        Setting.MAX_FRAME_SIZE: frames.FRAME_BYTES_MAX,
        0xF4B5: 1,
    }
    grown = frames.read_uint32(window[3]) + frames.WINDOW_DEFAULT
    assert (window[0], window[2], grown) == (FrameType.WINDOW_UPDATE, 0, frames.WINDOW_MAX)


async def test_a_server_advertises_max_concurrent_streams() -> None:
    server, pipe = serving.ServerConnection({}, {}), FakeTransport()
    server.connection_made(pipe)
    server.data_received(frames.PREFACE)
    assert (
        dict(frames.read_settings(pipe.take_frames()[0][3]))[Setting.MAX_CONCURRENT_STREAMS] == 4096
    )


async def test_each_end_needs_one_write_before_the_first_call() -> None:
    client, to_server = ClientConnection("host:1"), FakeTransport()
    server, to_client = serving.ServerConnection({}, {}, identity="c/n1"), FakeTransport()
    server.connection_made(to_client)
    client.connection_made(to_server)
    server.data_received(bytes(to_server.written))
    client.data_received(bytes(to_client.written))
    assert (to_server.writes, to_client.writes, client.is_open) == (1, 1, True)
    acknowledgement = (FrameType.SETTINGS, frames.ACK, 0, b"")
    assert to_client.take_frames()[-1] == acknowledgement
    to_server.take_frames()
    client.unary(path("Echo"), b"", None, bytes).cancel()
    assert to_server.writes == 2
    assert to_server.take_frames()[:2] == [acknowledgement] * 2


async def test_a_client_without_calls_acknowledges_the_settings_too() -> None:
    client, pipe = client_link()
    client.data_received(SETTINGS)
    await until(lambda: pipe.written == frames.SETTINGS_ACK)


async def test_an_http1_request_gets_an_http1_response_that_names_the_gateway() -> None:
    server, pipe = serving.ServerConnection({}, {}), FakeTransport()
    server.connection_made(pipe)
    server.data_received(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    assert pipe.written.startswith(b"HTTP/1.1 505 ")
    assert b"`kvstore http`" in pipe.written
    assert server.is_closed


async def test_settings_precede_the_goaway_to_a_silent_client() -> None:
    server, pipe = serving.ServerConnection({}, {}), FakeTransport()
    server.connection_made(pipe)
    server.close_if_idle()
    assert pipe.kinds() == [FrameType.SETTINGS, FrameType.WINDOW_UPDATE, FrameType.GOAWAY]


async def test_settings_and_pings_are_acknowledged() -> None:
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + frames.frame(FrameType.PING, 0, 0, b"8 bytes!"))
    assert pipe.take_frames() == [
        (FrameType.SETTINGS, frames.ACK, 0, b""),
        (FrameType.PING, frames.ACK, 0, b"8 bytes!"),
    ]
    server.data_received(frames.frame(FrameType.PING, frames.ACK, 0, bytes(8)))
    server.data_received(frames.frame(FrameType.SETTINGS, frames.ACK, 0))
    assert pipe.take_frames() == []


async def test_frames_of_unknown_types_are_ignored() -> None:
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + frames.frame(2, 0, 1, bytes(5)) + frames.frame(200, 7, 9, b"x"))
    assert pipe.kinds() == [FrameType.SETTINGS]


async def test_a_client_may_use_the_dynamic_header_table_until_it_sets_the_size_to_zero() -> None:
    service = Service()
    server, pipe = server_link(service)
    encoder = Encoder()
    request = [*GRPC, (":path", path("Echo")), ("long", "x" * 100)]

    async def ask(number: int) -> int:
        block = encoder.encode(request)
        server.data_received(
            frames.headers(number, block) + data_frame(number, with_prefix(b"x"), is_last=True)
        )
        await until(lambda: not server.streams)
        return len(block)

    server.data_received(SETTINGS)
    assert await ask(1) > 80
    late = encoder.encode([("late", "trailer")])  # for an ended call, but it updates the table
    server.data_received(frames.headers(1, late, is_last=True))
    assert await ask(3) < 20
    encoder.header_table_size = 0
    assert await ask(5) > 80
    assert await ask(7) > 80
    assert pipe.written.count(with_prefix(b"x")) == 4
    encoder.header_table_size = 4096
    await ask(9)
    assert goaway_code(pipe) is ErrorCode.COMPRESSION_ERROR


# --- protocol violations


GREAT = frames.settings([(Setting.INITIAL_WINDOW_SIZE, frames.WINDOW_MAX)])
BROKEN: dict[str, tuple[bytes, ErrorCode]] = {
    "settings of odd length": (
        frames.frame(FrameType.SETTINGS, 0, 0, bytes(7)),
        ErrorCode.FRAME_SIZE_ERROR,
    ),
    "settings on a stream": (
        frames.frame(FrameType.SETTINGS, 0, 1, b""),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "settings confirmed with more": (
        frames.frame(FrameType.SETTINGS, frames.ACK, 0, bytes(6)),
        ErrorCode.FRAME_SIZE_ERROR,
    ),
    "a window too large": (
        frames.settings([(Setting.INITIAL_WINDOW_SIZE, 1 << 31)]),
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "frames too small": (
        frames.settings([(Setting.MAX_FRAME_SIZE, 16_383)]),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "frames too large": (
        frames.settings([(Setting.MAX_FRAME_SIZE, 1 << 24)]),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "push neither on nor off": (
        frames.settings([(Setting.ENABLE_PUSH, 2)]),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "a push": (frames.frame(FrameType.PUSH_PROMISE, 4, 1, bytes(9)), ErrorCode.PROTOCOL_ERROR),
    "a short ping": (frames.frame(FrameType.PING, 0, 0, bytes(7)), ErrorCode.FRAME_SIZE_ERROR),
    "a long ping": (frames.frame(FrameType.PING, 0, 0, bytes(9)), ErrorCode.FRAME_SIZE_ERROR),
    "a ping on a stream": (frames.frame(FrameType.PING, 0, 1, bytes(8)), ErrorCode.PROTOCOL_ERROR),
    "a short goaway": (frames.frame(FrameType.GOAWAY, 0, 0, bytes(7)), ErrorCode.FRAME_SIZE_ERROR),
    "a goaway on a stream": (
        frames.frame(FrameType.GOAWAY, 0, 1, bytes(8)),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "an update of nothing": (frames.window_update(0, 0), ErrorCode.PROTOCOL_ERROR),
    "an update of nothing on a stream": (
        headers_frame(1, "Count") + frames.window_update(1, 0),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "a short update": (
        frames.frame(FrameType.WINDOW_UPDATE, 0, 0, bytes(3)),
        ErrorCode.FRAME_SIZE_ERROR,
    ),
    "an update of an idle stream": (frames.window_update(5, 1), ErrorCode.PROTOCOL_ERROR),
    "a connection's window beyond 2^31-1": (
        frames.window_update(0, frames.WINDOW_MAX),
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "a stream's window beyond 2^31-1": (
        headers_frame(1, "Count") + frames.window_update(1, frames.WINDOW_MAX),
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "a stream's window beyond 2^31-1 by settings": (
        headers_frame(1, "Count") + frames.window_update(1, 1) + GREAT,
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "a reset of an idle stream": (
        frames.reset_stream(1, ErrorCode.CANCEL),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "a reset of the connection": (
        frames.reset_stream(0, ErrorCode.CANCEL),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "a long reset": (
        headers_frame(1, "Count") + frames.frame(FrameType.RST_STREAM, 0, 1, bytes(5)),
        ErrorCode.FRAME_SIZE_ERROR,
    ),
    "data on an idle stream": (data_frame(1, b"x"), ErrorCode.PROTOCOL_ERROR),
    "data on the connection": (data_frame(0, b"x"), ErrorCode.PROTOCOL_ERROR),
    "data on a stream of the server's": (
        call_frames(3, "Wait") + data_frame(2, b"x"),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "data with more padding than data": (
        headers_frame(1, "Count") + frames.frame(FrameType.DATA, frames.PADDED, 1, b"\x05ab"),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "data after a call's end": (
        headers_frame(1, "Slow") + data_frame(1, b"", is_last=True) + data_frame(1, bytes(5)),
        ErrorCode.STREAM_CLOSED,
    ),
    "a call that ends twice": (
        call_frames(1, "Wait") + data_frame(1, b"", is_last=True),
        ErrorCode.STREAM_CLOSED,
    ),
    "a call on an even stream": (headers_frame(2, "Wait"), ErrorCode.PROTOCOL_ERROR),
    "a call on the connection": (headers_frame(0, "Wait"), ErrorCode.PROTOCOL_ERROR),
    "headers in the middle of a call": (
        headers_frame(1, "Count") + headers_frame(1, "Count"),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "headers that cannot be read": (
        frames.frame(FrameType.HEADERS, frames.END_HEADERS, 1, b"\xff"),
        ErrorCode.COMPRESSION_ERROR,
    ),
    "headers that continue nothing": (
        frames.frame(FrameType.CONTINUATION, frames.END_HEADERS, 1, b""),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "headers that are continued by others": (
        frames.frame(FrameType.HEADERS, 0, 1, b"") + frames.frame(FrameType.PING, 0, 0, bytes(8)),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "headers continued on another stream": (
        frames.frame(FrameType.HEADERS, 0, 1, b"")
        + frames.frame(FrameType.CONTINUATION, frames.END_HEADERS, 3, b""),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "a frame beyond the limit": (
        frames.HEADER.pack(4, 1, FrameType.DATA, 0, 1),
        ErrorCode.FRAME_SIZE_ERROR,
    ),
}


@pytest.mark.parametrize("name", list(BROKEN))
async def test_a_protocol_violation_ends_the_connection_with_its_error_code(name: str) -> None:
    data, code = BROKEN[name]
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + data)
    assert goaway_code(pipe) is code
    assert server.is_closed
    await server.stop(None)


@pytest.mark.parametrize(
    "first", [frames.window_update(0, 1), call_frames(1, "Echo"), frames.frame(9, 4, 1)]
)
async def test_the_first_frame_must_be_settings(first: bytes) -> None:
    server, pipe = server_link(Service())
    server.data_received(first)
    assert goaway_code(pipe) is ErrorCode.PROTOCOL_ERROR


async def test_a_frame_as_large_as_the_limit_is_accepted() -> None:
    service = Service()
    server, pipe = server_link(service)
    message = bytes(frames.FRAME_BYTES_MAX - 5)
    server.data_received(SETTINGS + call_frames(1, "Size", b"1"))
    server.data_received(headers_frame(3, "Count") + data_frame(3, with_prefix(message)))
    assert not server.is_closed
    await server.stop(None)
    assert pipe.is_shut


async def test_frames_for_ended_calls_are_ignored() -> None:
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + call_frames(1, "Nothing") + call_frames(3, "Nothing"))
    pipe.take_frames()
    server.data_received(
        frames.reset_stream(1, ErrorCode.CANCEL)
        + frames.window_update(1, 10)
        + data_frame(1, b"late")
        + headers_frame(1, "Echo", is_last=True)
    )
    assert pipe.take_frames() == []
    assert not server.is_closed


# --- floods: each ends the connection after a bounded number of frames


FLOODS = {
    "pings": frames.frame(FrameType.PING, 0, 0, bytes(8)),
    "settings": SETTINGS,
    "empty data": data_frame(1, b""),
    "padding": frames.frame(FrameType.DATA, frames.PADDED, 1, b"\x02\0\0"),
    "updates": frames.window_update(0, 1),
    "resets": b"reset",
    "goaways": frames.goaway(0, ErrorCode.NO_ERROR),
}


@pytest.mark.parametrize("name", list(FLOODS))
async def test_a_flood_ends_the_connection(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_CONTROL_FRAMES_MAX", 100)
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + headers_frame(1, "Count"))
    number = 3
    count = 0
    while not server.is_closed and count < 200:
        count += 1
        frame = FLOODS[name]
        if name == "resets":
            frame = headers_frame(number, "Count") + frames.reset_stream(number, ErrorCode.CANCEL)
            number += 2
        server.data_received(frame)
    assert count in (100, 101), "the settings count, too"
    assert goaway_code(pipe) is ErrorCode.ENHANCE_YOUR_CALM
    await server.stop(None)


async def test_a_continuation_flood_ends_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_CONTROL_FRAMES_MAX", 100)
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + frames.frame(FrameType.HEADERS, 0, 1, b""))
    server.data_received(frames.frame(FrameType.CONTINUATION, 0, 1, b"") * 100)
    assert goaway_code(pipe) is ErrorCode.ENHANCE_YOUR_CALM


async def test_pings_between_data_frames_are_not_a_flood(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "_CONTROL_FRAMES_MAX", 4)
    server, _pipe = server_link(Service())
    server.data_received(SETTINGS + headers_frame(1, "Count"))
    ping = frames.frame(FrameType.PING, 0, 0, bytes(8))
    for _ in range(20):
        server.data_received(ping * 3 + data_frame(1, with_prefix(b"x")))
    assert not server.is_closed
    await server.stop(None)


async def test_a_window_update_and_a_ping_per_streamed_response_are_not_a_flood(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    class Teller(Service):
        async def endless(self, _request: bytes, context: Any) -> None:
            while True:
                await context.write(b"news")
                self.written += 1
                await self.go.wait()
                self.go.clear()

    monkeypatch.setattr(connection, "_CONTROL_FRAMES_MAX", 4)
    server, _pipe = server_link(teller := Teller())
    server.data_received(SETTINGS + call_frames(1, "Endless"))
    confirmed = frames.window_update(0, 10) + frames.frame(FrameType.PING, 0, 0, bytes(8))
    for number in range(20):
        await until(lambda number=number: teller.written > number)  # type: ignore[misc]
        server.data_received(confirmed)
        teller.go.set()
    assert not server.is_closed
    await server.stop(None)


async def test_a_rapid_reset_flood_starts_a_bounded_number_of_handlers(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(serving, "_STREAMS_MAX", 10)
    service = Service()
    server, pipe = server_link(service)
    flood = b"".join(
        call_frames(number, "Wait") + frames.reset_stream(number, ErrorCode.CANCEL)
        for number in range(1, 2001, 2)
    )
    server.data_received(SETTINGS + flood)
    assert len(server.tasks) == 10
    refused = of_kind(pipe.take_frames(), FrameType.RST_STREAM)
    assert len(refused) == 990
    assert {frames.read_uint32(payload) for *_, payload in refused} == {ErrorCode.REFUSED_STREAM}
    await until(lambda: not server.tasks)
    assert not server.streams


async def test_calls_beyond_max_concurrent_streams_are_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(serving, "_STREAMS_MAX", 3)
    service = Service()
    server, pipe = server_link(service)
    server.data_received(SETTINGS + b"".join(call_frames(n, "Wait") for n in range(1, 9, 2)))
    assert of_kind(pipe.take_frames(), FrameType.RST_STREAM)[0][2] == 7
    service.go.set()
    await until(lambda: not server.streams)
    server.data_received(call_frames(9, "Wait"))
    await until(lambda: not server.streams and not server.tasks)
    assert FrameType.RST_STREAM not in pipe.kinds()


async def test_the_memory_for_incomplete_requests_is_bounded(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "_WAITING_BYTES_MAX", 10_000)
    server, pipe = server_link(Service())
    server.data_received(SETTINGS)
    half = b"\0\0\0\x10\x00" + bytes(2995)
    for number in (1, 3, 5):
        server.data_received(headers_frame(number, "Echo") + data_frame(number, half))
    assert server.waiting_bytes == 9000
    server.data_received(frames.reset_stream(1, ErrorCode.CANCEL))
    assert server.waiting_bytes == 6000
    # A complete message still counts until its request stream ends.
    server.data_received(headers_frame(7, "Echo") + data_frame(7, with_prefix(bytes(2000))))
    assert server.waiting_bytes == 8000
    server.data_received(data_frame(7, b"", is_last=True))
    assert server.waiting_bytes == 6000
    server.data_received(data_frame(3, bytes(1101)) + data_frame(5, bytes(1101)))
    assert server.waiting_bytes == 2 * 4096, "complete, but their calls have not ended"
    assert not server.is_closed
    server.data_received(headers_frame(9, "Echo") + data_frame(9, half))
    assert goaway_code(pipe) is ErrorCode.ENHANCE_YOUR_CALM
    await server.stop(None)


async def test_a_refused_message_leaks_no_waiting_bytes() -> None:
    server, pipe = server_link(Service())
    server.data_received(SETTINGS)
    for number in range(1, 9, 2):
        server.data_received(headers_frame(number, "Count") + data_frame(number, b"\0\xff"))
        server.data_received(data_frame(number, b"\xff\xff\xff" + bytes(1000)))
    assert server.waiting_bytes == 0
    assert not server.streams
    statuses = [payload for *_, payload in of_kind(pipe.take_frames(), FrameType.HEADERS)]
    assert len(statuses) == 4
    await server.stop(None)
