"""The server side of a connection, against grpcio clients and our own."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any

import grpc
import grpc.aio
import pytest

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.net.http2 import frames, server_end
from kvstore.net.http2.connecting import connect
from kvstore.net.http2.frames import ErrorCode, FrameType
from kvstore.net.http2.handler import Handler
from kvstore.net.http2.headers import decode
from kvstore.net.http2.served_call import ServedCall
from kvstore.net.http2.serving import ServerConnection
from tests.net.http2.support import (
    OPTIONS,
    SETTINGS,
    Service,
    call_frames,
    data_frame,
    direct_server,
    headers_frame,
    of_kind,
    path,
    server_link,
    with_prefix,
)
from tests.support.turns import settled
from tests.support.waiting import until

SIZES = (0, 1, 16 << 10, 1 << 20, 20 << 20)
Channel = Any
"""Untyped: the type stubs require serializers, but these tests send raw bytes."""


@pytest.fixture
async def service() -> Service:
    return Service()


@pytest.fixture
async def links() -> list[ServerConnection]:
    return []


@pytest.fixture
async def channel(service: Service, links: list[ServerConnection]) -> AsyncIterator[Channel]:
    async with (
        direct_server(service, links) as address,
        grpc.aio.insecure_channel(address, options=OPTIONS) as opened,
    ):
        yield opened


def unary(channel: Channel, method: str, request: bytes, timeout: float = 60) -> Any:
    return channel.unary_unary(path(method))(request, timeout=timeout)


async def status_of(call: Any) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code(), str(caught.value.details())


@pytest.mark.parametrize("size", SIZES)
async def test_messages_of_any_size_go_both_ways(channel: Channel, size: int) -> None:
    request = bytes(range(256)) * (size // 256) + bytes(size % 256)
    assert await unary(channel, "Echo", request) == request


async def test_responses_go_out_no_faster_than_the_windows_of_a_client_allow(
    service: Service,
) -> None:
    small = [*OPTIONS, ("grpc.http2.lookahead_bytes", 1024), ("grpc.http2.bdp_probe", 0)]
    async with (
        direct_server(service) as address,
        grpc.aio.insecure_channel(address, options=small) as channel,
    ):
        answers = await asyncio.gather(*[unary(channel, "Size", b"400000") for _ in range(8)])
    assert [len(each) for each in answers] == [400_000] * 8


async def test_a_hundred_concurrent_calls_get_their_own_responses(channel: Channel) -> None:
    requests = [b"%d" % number for number in range(100)]
    assert await asyncio.gather(*[unary(channel, "Echo", each) for each in requests]) == requests


async def test_an_error_carries_its_message_and_metadata(channel: Channel) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await unary(channel, "Fail", "größer als 100% ≤".encode())
    assert caught.value.code() is grpc.StatusCode.FAILED_PRECONDITION
    assert caught.value.details() == "größer als 100% ≤"
    metadata: Any = caught.value.trailing_metadata()
    assert metadata["reason"] == "tested"


async def test_an_unexpected_exception_in_a_handler_gives_status_unknown(channel: Channel) -> None:
    code, details = await status_of(unary(channel, "Break", b"x"))
    assert (code, details) == (grpc.StatusCode.UNKNOWN, "Unexpected <class 'KeyError'>: 'x'")


async def test_an_unknown_method_is_unimplemented(channel: Channel) -> None:
    code, details = await status_of(unary(channel, "Nothing", b"x" * 100_000))
    assert code is grpc.StatusCode.UNIMPLEMENTED
    assert details == "there is no method /test.Service/Nothing here"


@pytest.mark.parametrize("size", [0, 10, 3 << 20])
async def test_a_handler_may_stream_many_responses(channel: Channel, size: int) -> None:
    call = channel.unary_stream(path("Many"))(bytes(size), timeout=60)
    assert [len(each) async for each in call] == [size] * 3


async def test_a_response_stream_may_end_with_an_error(channel: Channel) -> None:
    call = channel.unary_stream(path("Some"))(b"and no more", timeout=60)
    assert await call.read() == b"and no more"
    code, details = await status_of(call.read())
    assert (code, details) == (grpc.StatusCode.DATA_LOSS, "that was all")


async def test_a_response_stream_is_sent_no_faster_than_the_client_reads(
    service: Service, links: list[ServerConnection]
) -> None:
    # Otherwise grpcio widens its window by the round-trip time, which grows on a busy machine.
    fixed_window = [*OPTIONS, ("grpc.http2.bdp_probe", 0)]
    async with (
        direct_server(service, links) as address,
        grpc.aio.insecure_channel(address, options=fixed_window) as channel,
    ):
        slow = channel.unary_stream(path("Endless"))(b"", timeout=60)
        assert len(await slow.read()) == 1 << 20
        (call,) = links[0].streams.values()
        await until(lambda: call.unsent)
        assert 0 < call.unsent_bytes() <= (1 << 20) + 5
        for _ in range(100):
            assert await unary(channel, "Echo", b"others go on") == b"others go on"
        assert service.written < 30
        assert len(await slow.read()) == 1 << 20
        slow.cancel()
        await until(lambda: not links[0].tasks)


@pytest.mark.parametrize("way", [grpc.Compression.Gzip, grpc.Compression.Deflate])
async def test_clients_may_compress(service: Service, way: grpc.Compression) -> None:
    async with (
        direct_server(service) as address,
        grpc.aio.insecure_channel(address, options=OPTIONS, compression=way) as channel,
    ):
        assert await unary(channel, "Echo", b"a" * 100_000) == b"a" * 100_000
        code, details = await status_of(unary(channel, "Echo", bytes(MESSAGE_BYTES_MAX + 1)))
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED, details


async def test_a_handler_knows_the_deadline(channel: Channel, service: Service) -> None:
    await unary(channel, "Echo", b"", timeout=50)
    assert service.left_s is not None
    assert 30 < service.left_s < 51  # the client rounds the timeout up
    await channel.unary_unary(path("Echo"))(b"")
    assert service.left_s is None


async def test_a_deadline_that_passes_ends_the_handler(channel: Channel, service: Service) -> None:
    await channel.channel_ready()
    code, _ = await status_of(unary(channel, "Wait", b"", timeout=0.5))
    assert code is grpc.StatusCode.DEADLINE_EXCEEDED
    await until(lambda: service.running == 0)


async def test_a_call_that_is_cancelled_cancels_its_handler(
    channel: Channel, service: Service, links: list[ServerConnection]
) -> None:
    call = unary(channel, "Wait", b"")
    await until(lambda: service.running == 1)
    call.cancel()
    await until(lambda: service.cancelled == 1)
    assert not links[0].streams
    await until(lambda: not links[0].tasks)


async def test_a_client_that_disconnects_cancels_its_handlers(service: Service) -> None:
    async with direct_server(service) as address:
        async with grpc.aio.insecure_channel(address, options=OPTIONS) as channel:
            calls = [unary(channel, "Wait", b"") for _ in range(3)]
            await until(lambda: service.running == 3)
        await until(lambda: service.cancelled == 3)
        del calls


async def test_a_handler_reads_a_stream_to_its_end(channel: Channel) -> None:
    async def messages() -> AsyncIterator[bytes]:
        for number in range(300):
            yield bytes(number * 11)

    assert await channel.stream_unary(path("Count"))(messages(), timeout=60) == b"300 %d" % (
        sum(range(300)) * 11
    )


async def test_a_stream_without_messages_is_read_to_its_end(channel: Channel) -> None:
    async def messages() -> AsyncIterator[bytes]:
        for _ in range(0):
            yield b""

    assert await channel.stream_unary(path("Count"))(messages(), timeout=60) == b"0 0"


async def test_an_abort_in_the_middle_of_a_stream_ends_it_and_nothing_else(
    channel: Channel,
) -> None:
    other = unary(channel, "Wait", b"")
    call: Any = channel.stream_unary(path("Leave"))(timeout=60)
    await call.write(b"this")
    assert await status_of(call) == (grpc.StatusCode.DATA_LOSS, "enough of this")
    assert await unary(channel, "Echo", b"after") == b"after"
    assert not other.done()
    other.cancel()


async def test_a_message_callback_gets_messages_as_they_arrive(service: Service) -> None:
    link, pipe = server_link(service)
    link.data_received(SETTINGS + headers_frame(1, "Take") + data_frame(1, with_prefix(b"a")))
    await until(lambda: service.read == [b"a"])
    link.data_received(data_frame(1, with_prefix(b"b") + with_prefix(b"c")))
    assert service.read == [b"a", b"b", b"c"]
    link.data_received(data_frame(1, b"", is_last=True))
    await until(lambda: with_prefix(b"3") in pipe.written)


async def test_an_error_in_a_message_callback_ends_its_call(channel: Channel) -> None:
    call = channel.stream_unary(path("Take"))(timeout=60)
    await call.write(b"a")
    await call.write(b"wrong")
    assert await status_of(call) == (grpc.StatusCode.DATA_LOSS, "that is wrong")


async def test_a_handler_that_does_not_read_applies_backpressure_to_its_sender(
    channel: Channel,
    service: Service,
    links: list[ServerConnection],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server_end, "_INBOX_BYTES_MAX", 200_000)
    call: Any = channel.stream_unary(path("Slow"))(timeout=60)
    written = 0

    async def write() -> None:
        nonlocal written
        for _ in range(64):
            await call.write(bytes(1 << 20))
            written += 1
        await call.done_writing()

    writing = asyncio.create_task(write())
    await until(lambda: links and links[0].streams and not links[0].transport.is_reading())
    held = next(iter(links[0].streams.values()))
    assert isinstance(held, ServedCall)
    assert held._inbox_bytes < 10 << 20
    assert written < 64
    service.go.set()
    await writing
    assert await call == b""
    assert [len(each) for each in service.read] == [1 << 20] * 64


async def test_a_message_over_the_limit_is_refused_and_the_connection_survives(
    service: Service, links: list[ServerConnection], monkeypatch: pytest.MonkeyPatch
) -> None:
    unlimited = [*OPTIONS[2:], ("grpc.max_send_message_length", -1)]
    async with (
        direct_server(service, links) as address,
        grpc.aio.insecure_channel(address, options=unlimited) as channel,
    ):
        code, details = await status_of(unary(channel, "Echo", bytes(MESSAGE_BYTES_MAX + 1)))
        assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert f"the limit is {MESSAGE_BYTES_MAX}" in details
        assert await unary(channel, "Echo", b"after") == b"after"
        assert links[0].waiting_bytes == 0
    assert len(links) == 1


async def test_a_request_that_cannot_be_decoded_is_refused() -> None:
    def refuse(_data: bytes) -> bytes:
        raise RuntimeError("nonsense")

    class Picky(Service):
        def handler(self) -> dict[str, Handler]:
            return {path("Echo"): Handler(self.echo, refuse, bytes)}

    async with (
        direct_server(Picky()) as address,
        grpc.aio.insecure_channel(address, options=OPTIONS) as channel,
    ):
        code, details = await status_of(unary(channel, "Echo", b""))
    assert (code, details) == (grpc.StatusCode.INTERNAL, "unreadable: nonsense")


async def test_a_server_that_refuses_connections_fails_grpcio_and_direct_clients() -> None:
    loop = asyncio.get_running_loop()
    links: dict[ServerConnection, None] = {}
    server = await loop.create_server(
        lambda: ServerConnection({}, links, refusal="no"), "127.0.0.1", 0
    )
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    async with server, grpc.aio.insecure_channel(address, options=OPTIONS) as channel:
        code, _details = await status_of(unary(channel, "Echo", b""))
        assert code is grpc.StatusCode.UNAVAILABLE
        with pytest.raises(ConnectionError, match=r"^no$"):
            await connect(address, 30)
        await until(lambda: not links)


async def test_stopping_lets_calls_finish_within_the_grace_period(
    channel: Channel, service: Service, links: list[ServerConnection]
) -> None:
    call = asyncio.ensure_future(unary(channel, "Wait", b"answer"))
    await until(lambda: service.running == 1)
    stopping = asyncio.create_task(links[0].stop(60))
    await asyncio.sleep(0)
    assert not stopping.done()
    service.go.set()
    assert await call == b"answer"
    await asyncio.wait_for(stopping, 30)
    assert links[0].is_closed


@pytest.mark.parametrize("grace_s", [None, 0.05])
async def test_stopping_ends_calls_after_the_grace_period(
    channel: Channel, service: Service, links: list[ServerConnection], grace_s: float | None
) -> None:
    call = asyncio.ensure_future(unary(channel, "Wait", b"answer"))
    await until(lambda: service.running == 1)
    await links[0].stop(grace_s)
    code, _ = await status_of(call)
    assert code in (grpc.StatusCode.CANCELLED, grpc.StatusCode.UNAVAILABLE)
    assert service.cancelled == 1


async def test_a_synchronous_grpcio_client_is_served(service: Service) -> None:
    def talk(address: str) -> tuple[bytes, bytes, grpc.StatusCode]:
        def messages() -> Iterator[bytes]:
            yield from (b"a", b"bc", bytes(100_000))

        channel: Any
        with grpc.insecure_channel(address, options=OPTIONS) as channel:
            large = channel.unary_unary(path("Echo"))(bytes(3 << 20), timeout=60)
            counted = channel.stream_unary(path("Count"))(messages(), timeout=60)
            with pytest.raises(grpc.RpcError) as caught:
                channel.unary_unary(path("Fail"))(b"no", timeout=60)
            return large, counted, caught.value.code()

    async with direct_server(service) as address:
        large, counted, code = await asyncio.to_thread(talk, address)
    assert large == bytes(3 << 20)
    assert counted == b"3 100003"
    assert code is grpc.StatusCode.FAILED_PRECONDITION


@pytest.mark.parametrize("method", ["Missing", "Echo"])  # Echo fails for lack of a message
@pytest.mark.parametrize(
    ("more", "outcome"), [((), "definite"), ((("grpc-previous-rpc-attempts", "1"),), "unknown")]
)
async def test_the_retry_of_a_library_never_fails_as_definite(
    service: Service, method: str, more: Any, outcome: str
) -> None:
    link, pipe = server_link(service)
    link.data_received(SETTINGS + headers_frame(1, method, is_last=True, more=more))
    await settled()
    assert decode(pipe.take_frames()[-1][3])["kvstore-outcome"] == outcome


async def test_an_early_rejection_tells_the_caller_to_stop_sending(service: Service) -> None:
    link, pipe = server_link(service)
    link.data_received(SETTINGS + headers_frame(1, "Missing"))
    assert pipe.written.endswith(frames.reset_stream(1, ErrorCode.NO_ERROR))
    link.data_received(data_frame(1, with_prefix(b"in transit"), is_last=True))
    assert not link.is_closed


@pytest.mark.parametrize("method", ["Endless", "Count"])
async def test_a_stream_ends_at_its_deadline(service: Service, method: str) -> None:
    link, pipe = server_link(service)
    link.data_received(SETTINGS + headers_frame(1, method, more=(("grpc-timeout", "20m"),)))
    link.data_received(data_frame(1, with_prefix(b""), is_last=method == "Endless"))
    await until(lambda: not link.streams and not link.tasks)
    assert decode(of_kind(pipe.take_frames(), FrameType.HEADERS)[-1][3])["grpc-status"] == "4"


async def test_a_stopping_node_serves_the_calls_that_cross_its_first_goaway(
    service: Service, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.net.http2.serving._WARNING_S_MAX", 600)
    link, pipe = server_link(service)
    link.data_received(SETTINGS)
    stopping = asyncio.create_task(link.stop(600))
    await settled()
    *_, warning, ping = pipe.take_frames()
    assert frames.read_goaway(warning[3])[0] == frames.STREAM_MAX
    link.data_received(call_frames(1, "Echo", b"crossed"))
    link.data_received(frames.frame(FrameType.PING, frames.ACK, 0, ping[3]))
    await stopping
    sent = pipe.take_frames()
    assert [frames.read_goaway(each[3])[0] for each in of_kind(sent, FrameType.GOAWAY)] == [1]
    assert [each[3] for each in of_kind(sent, FrameType.DATA)] == [with_prefix(b"crossed")]
