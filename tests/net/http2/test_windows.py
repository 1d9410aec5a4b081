"""Flow control: data is sent in order within the peer's windows, and read no faster than it is
consumed."""

import pytest

from kvstore.net.http2 import connection, frames, server_end
from kvstore.net.http2.frames import ErrorCode, FrameType, Setting
from tests.net.http2.support import (
    SETTINGS,
    Service,
    call_frames,
    client_link,
    data_frame,
    headers_frame,
    holds,
    of_kind,
    path,
    server_link,
    small_window,
    with_prefix,
)
from tests.support.waiting import until


async def test_blocked_data_is_sent_in_order_with_end_stream_on_the_last_frame() -> None:
    client, pipe = client_link()
    small_window(client, 10)
    pipe.take_frames()
    request = bytes(range(97))
    client.unary(path("Echo"), request, None, bytes)
    out = of_kind(pipe.take_frames(), FrameType.DATA)
    while not client.is_closed and client.outflow.is_full:
        client.data_received(frames.window_update(1, 7))
        out += of_kind(pipe.take_frames(), FrameType.DATA)
    assert b"".join(payload for *_, payload in out) == with_prefix(request)
    assert [len(payload) for *_, payload in out] == [10, *[7] * 13, 1]
    assert [flags for _, flags, _, _ in out] == [0] * 14 + [frames.END_STREAM]
    client.disconnect("done")


async def test_a_frame_does_not_exceed_the_peers_max_frame_size() -> None:
    client, pipe = client_link()
    small_window(client, 1 << 20)
    client.data_received(frames.window_update(0, 1 << 20))
    pipe.take_frames()
    client.unary(path("Echo"), bytes(100_000), None, bytes)
    sizes = [len(payload) for *_, payload in of_kind(pipe.take_frames(), FrameType.DATA)]
    assert sizes == [16_384] * 6 + [100_005 - 6 * 16_384]
    client.data_received(frames.settings([(Setting.MAX_FRAME_SIZE, 20_000)]))
    pipe.take_frames()
    client.unary(path("Echo"), bytes(39_995), None, bytes)
    assert [len(each[3]) for each in of_kind(pipe.take_frames(), FrameType.DATA)] == [
        20_000,
        20_000,
    ]
    client.disconnect("done")


async def test_the_window_of_the_connection_bounds_all_streams_together() -> None:
    client, pipe = client_link()
    small_window(client, 1 << 20)
    pipe.take_frames()
    for _ in range(3):
        client.unary(path("Echo"), bytes(30_000), None, bytes)
    sent = sum(len(each[3]) for each in of_kind(pipe.take_frames(), FrameType.DATA))
    assert sent == frames.WINDOW_DEFAULT
    client.data_received(frames.window_update(0, 30_000))
    sent += sum(len(each[3]) for each in of_kind(pipe.take_frames(), FrameType.DATA))
    assert sent == 3 * 30_005
    client.disconnect("done")


async def test_a_window_that_settings_make_negative_blocks_sending() -> None:
    client, pipe = client_link()
    small_window(client, 100)
    client.unary(path("Echo"), bytes(145), None, bytes)
    small_window(client, 20)  # 100 bytes are in flight: 80 too many
    pipe.take_frames()
    client.data_received(frames.window_update(1, 80))
    assert of_kind(pipe.take_frames(), FrameType.DATA) == []
    client.data_received(frames.window_update(1, 20))
    assert [len(each[3]) for each in of_kind(pipe.take_frames(), FrameType.DATA)] == [20]
    small_window(client, 1000)
    assert [len(each[3]) for each in of_kind(pipe.take_frames(), FrameType.DATA)] == [30]
    client.disconnect("done")


async def test_trailers_follow_a_response_that_was_blocked_by_flow_control() -> None:
    server, pipe = server_link(Service())
    server.data_received(frames.settings([(Setting.INITIAL_WINDOW_SIZE, 1000)]))
    server.data_received(call_frames(1, "Size", b"4000"))
    await until(lambda: server.outflow.is_full)
    while server.outflow.is_full:
        server.data_received(frames.window_update(1, 900))
    out = [each for each in pipe.take_frames() if each[2] == 1]
    assert [kind for kind, *_ in out] == [FrameType.HEADERS, *[FrameType.DATA] * 5, 1]
    assert [flags & frames.END_STREAM for _, flags, *_ in out] == [0] * 6 + [1]
    assert b"".join(each[3] for each in out[1:-1]) == with_prefix(bytes(4000))
    assert not server.streams


async def test_windows_are_refilled_before_they_are_exhausted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "_WINDOW_REFILL", 1000)
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + headers_frame(1, "Count"))
    pipe.take_frames()
    padded = frames.frame(FrameType.DATA, frames.PADDED, 1, b"\x04" + with_prefix(b"") + bytes(4))
    for _ in range(1000):
        server.data_received(padded)
    opened = {0: 0, 1: 0}
    for _, _, number, payload in of_kind(pipe.take_frames(), FrameType.WINDOW_UPDATE):
        opened[number] += frames.read_uint32(payload)
    assert opened == {0: 10_000, 1: 10_000}
    await server.stop(None)


async def test_data_for_an_ended_call_counts_against_the_connection_window(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(connection, "_WINDOW_REFILL", 1000)
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + call_frames(1, "Nothing"))
    pipe.take_frames()
    server.data_received(data_frame(1, bytes(1000)))
    (update,) = pipe.take_frames()
    assert update[2] == 0
    assert frames.read_uint32(update[3]) >= 1000


async def test_on_writable_is_called_when_a_blocked_call_ends() -> None:
    client, _pipe = client_link()
    small_window(client, 10)
    told: list[bool] = []
    future = client.unary(path("Echo"), bytes(100), None, bytes)
    client.outflow.on_writable = lambda: told.append(client.outflow.is_full)
    assert client.outflow.is_full
    future.cancel()
    await until(lambda: told)
    assert told == [False]


# --- backpressure on reading


async def test_reading_pauses_while_a_handler_does_not_read_and_resumes_when_it_does(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_end, "_INBOX_BYTES_MAX", 1000)
    service = Service()
    server, pipe = server_link(service)
    server.data_received(SETTINGS + headers_frame(1, "Slow"))
    message = data_frame(1, with_prefix(bytes(400)))
    server.data_received(message * 2)
    assert holds(pipe.is_read)
    server.data_received(message)
    assert not holds(pipe.is_read)
    service.go.set()
    await until(lambda: len(service.read) == 3)
    assert pipe.is_read
    await server.stop(None)


@pytest.mark.parametrize("end", ["it is reset", "it aborts"])
async def test_a_call_that_ends_with_unread_messages_resumes_reading(
    end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server_end, "_INBOX_BYTES_MAX", 1000)
    server, pipe = server_link(Service())
    aborts = end == "it aborts"
    server.data_received(SETTINGS + headers_frame(1, "Leave" if aborts else "Slow"))
    server.data_received(data_frame(1, with_prefix(b"x" * 900)) * 4)
    assert not pipe.is_read
    if not aborts:
        server.data_received(frames.reset_stream(1, ErrorCode.CANCEL))
    await until(lambda: pipe.is_read)
    server.data_received(call_frames(3, "Echo", b"next"))
    await until(lambda: 3 not in server.streams)
    assert data_frame(3, with_prefix(b"next")) in bytes(pipe.written)


async def test_a_large_unary_request_does_not_pause_reading(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_end, "_INBOX_BYTES_MAX", 1000)
    server, pipe = server_link(Service())
    server.data_received(SETTINGS + headers_frame(1, "Echo"))
    server.data_received(data_frame(1, with_prefix(bytes(5000))))
    assert pipe.is_read
    server.data_received(data_frame(1, b"", is_last=True))
    await until(lambda: not server.streams)
    assert data_frame(1, with_prefix(bytes(5000))) in bytes(pipe.written)


async def test_reading_pauses_while_the_client_does_not_read_its_responses() -> None:
    server, pipe = server_link(Service())
    server.pause_writing()
    assert holds(server.outflow.is_full)
    server.data_received(SETTINGS)
    assert holds(pipe.is_read), "a thin link is full all the time, and must still carry requests"
    pipe.unwritten_bytes = connection.WRITE_BUFFER_BYTES_MAX + 1
    server.data_received(SETTINGS)
    assert not holds(pipe.is_read)
    server.resume_writing()
    assert pipe.is_read
    assert not server.outflow.is_full
