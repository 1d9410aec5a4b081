"""The client side of a connection, against a grpcio server."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.dialer import Dialer
from kvstore.net.status import CallFailed, Code
from tests.net.http2.support import Service, grpcio_server, holds, path
from tests.support.waiting import until

SIZES = (0, 1, 16 << 10, 1 << 20, 20 << 20)


def dialer_to(address: str) -> Dialer:
    return Dialer(
        address,
        connect_timeout_s=20,
        backoff_s_min=0.01,
        backoff_s_max=0.05,
        idle_s=20,
        ping_timeout_s=20,
    )


async def link_of(dialer: Dialer) -> ClientConnection:
    assert await dialer.connected(20), dialer.problem
    assert dialer.connection is not None
    return dialer.connection


@pytest.fixture
async def service() -> Service:
    return Service()


@pytest.fixture
async def link(service: Service) -> AsyncIterator[ClientConnection]:
    async with grpcio_server(service) as (address, _server):
        dialer = dialer_to(address)
        yield await link_of(dialer)
        await dialer.close()


@pytest.mark.parametrize("size", SIZES)
async def test_messages_of_any_size_go_both_ways(link: ClientConnection, size: int) -> None:
    request = bytes(range(256)) * (size // 256) + bytes(size % 256)
    assert await link.unary(path("Echo"), request, 60, bytes) == request
    assert not link.outflow.is_full


async def test_the_client_respects_the_small_windows_of_a_server(
    service: Service,
) -> None:
    small = (("grpc.http2.lookahead_bytes", 1024), ("grpc.http2.bdp_probe", 0))
    async with grpcio_server(service, *small) as (address, _server):
        dialer = dialer_to(address)
        link = await link_of(dialer)
        requests = [bytes([number]) * 500_000 for number in range(8)]
        answers = [link.unary(path("Echo"), each, 60, bytes) for each in requests]
        assert holds(link.outflow.is_full)
        assert await asyncio.gather(*answers) == requests
        assert not link.outflow.is_full
        await dialer.close()


async def test_a_hundred_concurrent_calls_get_their_own_responses(link: ClientConnection) -> None:
    requests = [b"%d" % number for number in range(100)]
    futures = [link.unary(path("Echo"), each, 60, bytes) for each in requests]
    assert await asyncio.gather(*futures) == requests
    assert not link.streams


async def test_an_error_carries_its_message_and_metadata(link: ClientConnection) -> None:
    with pytest.raises(CallFailed) as caught:
        await link.unary(path("Fail"), "größer als 100% ≤".encode(), 60, bytes)
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert caught.value.details == "größer als 100% ≤"
    assert caught.value.trailers["reason"] == "tested"


async def test_an_unexpected_exception_in_a_handler_gives_status_unknown(
    link: ClientConnection,
) -> None:
    with pytest.raises(CallFailed, match="KeyError") as caught:
        await link.unary(path("Break"), b"x", 60, bytes)
    assert caught.value.code is Code.UNKNOWN


async def test_an_unknown_method_is_unimplemented(link: ClientConnection) -> None:
    with pytest.raises(CallFailed) as caught:
        await link.unary("/no.Such/Method", b"", 60, bytes)
    assert caught.value.code is Code.UNIMPLEMENTED


async def test_the_server_knows_the_deadline(link: ClientConnection, service: Service) -> None:
    await link.unary(path("Echo"), b"", 55.5, bytes)
    assert service.left_s is not None
    assert 30 < service.left_s <= 55.6
    await link.unary(path("Echo"), b"", None, bytes)
    assert service.left_s is None


async def test_a_deadline_ends_the_call_at_both_ends(
    link: ClientConnection, service: Service
) -> None:
    with pytest.raises(CallFailed) as caught:
        await link.unary(path("Wait"), b"", 0.3, bytes)
    assert caught.value.code is Code.DEADLINE_EXCEEDED
    await until(lambda: service.running == 0)
    assert await link.unary(path("Echo"), b"after", 60, bytes) == b"after"


async def test_each_call_on_a_connection_has_its_own_deadline(link: ClientConnection) -> None:
    began_s = link.loop.time()
    calls = {each: link.unary(path("Wait"), b"", each, bytes) for each in (600, 0.2, 0.05, 0.1)}
    link.pause(is_paused=True)  # the server would end the calls too
    calls[0.05].cancel()
    for timeout_s in (0.1, 0.2):
        with pytest.raises(CallFailed, match="Deadline Exceeded"):
            await calls[timeout_s]
        assert link.loop.time() - began_s >= timeout_s - 0.002
    assert len(link.streams) == 1
    assert calls[600].cancel()


async def test_the_server_sees_that_a_call_is_cancelled(
    link: ClientConnection, service: Service
) -> None:
    future = link.unary(path("Wait"), b"", 60, bytes)
    await until(lambda: service.running == 1)
    future.cancel()
    await until(lambda: service.cancelled == 1)
    assert not link.streams


async def test_many_messages_go_to_the_server_on_one_stream(link: ClientConnection) -> None:
    ended: asyncio.Future[tuple[Code, str]] = link.loop.create_future()
    stream = link.open_stream(path("Count"), lambda *end: ended.set_result(end))
    for number in range(200):
        stream.write(bytes(number * 37))
    link.outflow.send(stream, b"last", is_last=True)
    assert await asyncio.wait_for(ended, 60) == (Code.OK, "")


async def test_a_stream_that_the_server_ends_reports_its_status(link: ClientConnection) -> None:
    ended: asyncio.Future[tuple[Code, str]] = link.loop.create_future()
    stream = link.open_stream(path("Leave"), lambda *end: ended.set_result(end))
    for _ in range(50):
        stream.write(b"this")
    assert await asyncio.wait_for(ended, 60) == (Code.DATA_LOSS, "enough of this")
    stream.write(b"nobody reads it")
    assert not link.streams
    assert await link.unary(path("Echo"), b"after", 60, bytes) == b"after"


async def test_a_stopping_server_lets_calls_finish_and_accepts_no_more(service: Service) -> None:
    async with grpcio_server(service) as (address, server):
        dialer = dialer_to(address)
        link = await link_of(dialer)
        future = link.unary(path("Wait"), b"answer", 60, bytes)
        await until(lambda: service.running == 1)
        stopping = asyncio.create_task(server.stop(30))
        await until(lambda: not link.is_open)
        assert dialer.connection is None
        service.go.set()
        assert await asyncio.wait_for(future, 60) == b"answer"
        await stopping
        await until(lambda: link.is_closed)
        await dialer.close()


async def test_calls_beyond_max_concurrent_streams_use_a_new_connection(service: Service) -> None:
    async with grpcio_server(service, ("grpc.max_concurrent_streams", 2)) as (address, _server):
        dialer = dialer_to(address)
        first = await link_of(dialer)
        assert first.peer_streams_max == 2
        futures = [first.unary(path("Wait"), b"", 60, bytes) for _ in range(2)]
        assert dialer.connection is None
        second = await link_of(dialer)
        assert second is not first
        assert await second.unary(path("Echo"), b"", 60, bytes) == b""
        service.go.set()
        await asyncio.gather(*futures)
        await dialer.close()


async def test_closing_fails_the_calls_in_flight(service: Service) -> None:
    async with grpcio_server(service) as (address, _server):
        dialer = dialer_to(address)
        future = (await link_of(dialer)).unary(path("Wait"), b"", 60, bytes)
        await until(lambda: service.running == 1)
        await dialer.close()
        with pytest.raises(CallFailed, match="the client closed the connection"):
            await future
        await until(lambda: service.cancelled == 1)


async def test_a_stream_on_a_lost_connection_fails_as_unavailable(service: Service) -> None:
    async with grpcio_server(service) as (address, _server):
        dialer = dialer_to(address)
        link = await link_of(dialer)
    await until(lambda: link.is_closed)
    await dialer.close()
    with pytest.raises(CallFailed) as caught:
        link.read_stream(path("Many"), b"", bytes)
    assert caught.value.code is Code.UNAVAILABLE


async def test_a_response_stream_is_read_to_its_end(link: ClientConnection) -> None:
    call = link.read_stream(path("Many"), b"part", bytes)
    assert [await call.read() for _ in range(4)] == [b"part"] * 3 + [None]
    failing = link.read_stream(path("Nothing"), b"", bytes)
    with pytest.raises(CallFailed) as caught:
        await failing.read()
    assert caught.value.code is Code.UNIMPLEMENTED


async def test_reading_pauses_while_responses_wait_for_their_reader(
    link: ClientConnection,
) -> None:
    large = bytes(5 << 20)
    call = link.read_stream(path("Many"), large, bytes)
    await until(link.is_reading_paused)
    assert [await call.read() for _ in range(4)] == [large] * 3 + [None]
    assert not link.is_reading_paused()
