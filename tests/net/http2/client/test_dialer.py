"""The dialer connects on demand, and reconnects when a connection is lost."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from kvstore.client.transport.channel import DirectChannel
from kvstore.net.http2 import frames
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.dialer import Dialer
from kvstore.net.http2.frames import FrameType
from kvstore.net.http2.serving import ServerConnection
from kvstore.net.status import CallFailed
from tests.net.http2.support import SETTINGS, Service, direct_server, holds, path, unused_port
from tests.support.waiting import until


def dialer_to(
    address: str,
    *,
    connect_timeout_s: float = 20,
    backoff_s_min: float = 0.01,
    backoff_s_max: float = 0.02,
    idle_s: float = 20,
    ping_timeout_s: float = 20,
) -> Dialer:
    return Dialer(
        address,
        connect_timeout_s=connect_timeout_s,
        backoff_s_min=backoff_s_min,
        backoff_s_max=backoff_s_max,
        idle_s=idle_s,
        ping_timeout_s=ping_timeout_s,
    )


async def link_of(dialer: Dialer) -> ClientConnection:
    assert await dialer.connected(20), dialer.problem
    assert dialer.connection is not None
    return dialer.connection


@asynccontextmanager
async def raw_server(greeting: bytes = b"") -> AsyncIterator[tuple[str, list[bytes]]]:
    """Runs a server that sends `greeting` and nothing more.

    Yields its address and a list of the bytes received on each closed connection.
    """
    received: list[bytes] = []

    async def meet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(greeting)
        received.append(await reader.read())
        writer.close()

    server = await asyncio.start_server(meet, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}", received
    finally:
        server.close()  # without waiting for its connections


async def test_the_dialer_connects_only_on_demand() -> None:
    links: list[ServerConnection] = []
    async with direct_server(Service(), links) as address:
        dialer = dialer_to(address)
        assert not holds(dialer.connection)
        assert not dialer.is_down
        await asyncio.sleep(0)
        assert not links
        dialer.start()
        await until(lambda: dialer.connection)
        assert len(links) == 1
        assert await link_of(dialer) is dialer.connection
        await dialer.close()
        await until(lambda: links[0].is_closed)


async def test_a_refused_connection_starts_a_backoff() -> None:
    dialer = dialer_to(f"127.0.0.1:{unused_port()}", backoff_s_min=30, backoff_s_max=30)
    assert not await dialer.connected(20)
    assert "cannot connect to 127.0.0.1:" in dialer.problem
    assert dialer.is_down
    assert not await dialer.connected(20), "fails at once during the backoff"
    await dialer.close()


async def test_the_backoff_grows_up_to_a_limit() -> None:
    loop = asyncio.get_running_loop()
    dialer = dialer_to(f"127.0.0.1:{unused_port()}", backoff_s_min=1, backoff_s_max=5)
    waits = []
    for _ in range(5):
        dialer._retry_s = 0.0
        before_s = loop.time()
        assert not await dialer.connected(20)
        waits.append(dialer._retry_s - before_s)
    for wait_s, least_s in zip(waits, (1, 2, 4, 5, 5), strict=True):
        assert least_s <= wait_s < least_s + 5
    await dialer.close()


@pytest.mark.parametrize(("took_s", "is_down"), [(0.001, False), (30, True)])
async def test_a_shortened_backoff_lasts_as_long_as_the_failed_attempt(
    took_s: float, is_down: bool
) -> None:
    dialer = dialer_to("127.0.0.1:1", backoff_s_min=0.001, backoff_s_max=60)
    for _ in range(20):
        dialer._record_failure("refused", asyncio.get_running_loop().time() - took_s)
    await asyncio.sleep(0.01)
    assert dialer.is_down
    dialer.shorten_backoff()
    await until(lambda: dialer.is_down == is_down)
    await dialer.close()


async def test_the_channel_of_a_client_shortens_the_backoff_of_its_dialer() -> None:
    """The simulator has a channel of its own, so only this test covers the real one."""
    channel = DirectChannel("127.0.0.1:1")
    for _ in range(20):
        channel._dialer._record_failure("refused", asyncio.get_running_loop().time())
    before_s = channel._dialer._retry_s
    channel.shorten_backoff()
    assert channel._dialer._retry_s < before_s
    await channel.close()


@pytest.mark.parametrize(
    "address", ["127.0.0.1:99999", "127.0.0.1:port", "nowhere", "127.0.0.1:-1", "a..b:1"]
)
async def test_an_invalid_address_is_a_failed_attempt(address: str) -> None:
    dialer = dialer_to(address)
    assert not await dialer.connected(20)
    assert f"cannot connect to {address}" in dialer.problem
    await dialer.close()


async def test_connecting_to_a_peer_that_accepts_but_sends_nothing_times_out() -> None:
    async with raw_server() as (address, received):
        dialer = dialer_to(address, connect_timeout_s=0.05, backoff_s_min=30, backoff_s_max=30)
        assert not await dialer.connected(20)
        assert dialer.problem == f"cannot connect to {address}: no answer within 0.05 s"
        assert dialer.is_down
        await until(lambda: received)
        assert received[0].startswith(frames.PREFACE)
        await dialer.close()


@pytest.mark.parametrize(
    ("said", "why"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", "does not speak HTTP/2"),
        (b"SSH-2.0-OpenSSH_9.2\r\n", "does not speak HTTP/2"),
        (frames.window_update(0, 1), "received a frame of type 8"),
        (frames.goaway(0, frames.ErrorCode.NO_ERROR, "full"), "received a frame of type 7"),
    ],
)
async def test_connecting_to_a_peer_that_speaks_another_protocol_fails(
    said: bytes, why: str
) -> None:
    async with raw_server(said) as (address, _received):
        dialer = dialer_to(address)
        assert not await dialer.connected(20)
        assert why in dialer.problem
        await dialer.close()


async def test_waiting_for_a_connection_has_a_deadline_of_its_own() -> None:
    async with raw_server() as (address, _received):
        dialer = dialer_to(address)
        assert not await dialer.connected(0.01)
        assert not dialer.is_down, "the attempt continues"
        await dialer.close()


async def test_closing_ends_an_attempt() -> None:
    async with raw_server() as (address, _received):
        dialer = dialer_to(address)
        waiting = asyncio.create_task(dialer.connected(20))
        await asyncio.sleep(0)
        await dialer.close()
        assert not await waiting
        assert not await dialer.connected(20), "closed permanently"
        dialer.start()
        assert dialer._connecting is None


async def test_closing_while_the_peer_is_awaited_closes_the_connection() -> None:
    async with raw_server() as (address, received):
        dialer = dialer_to(address)
        assert not await dialer.connected(0.01)
        await dialer.close()
        await until(lambda: received)


async def test_a_half_open_connection_is_dropped_if_the_peer_responds_on_a_new_one() -> None:
    async with raw_server(SETTINGS) as (address, _received):
        dialer = dialer_to(address, idle_s=0.02)
        link = await link_of(dialer)
        with pytest.raises(CallFailed, match="answers on new connections only"):
            await asyncio.wait_for(link.unary(path("Wait"), b"", None, bytes), 20)
        assert dialer.connection is None
        await dialer.close()


async def test_a_peer_that_falls_silent_on_all_connections_is_noticed() -> None:
    async with raw_server(SETTINGS) as (address, received):
        dialer = dialer_to(address, idle_s=0.02, ping_timeout_s=0.02)
        link = await link_of(dialer)
    with pytest.raises(CallFailed, match="did not answer within"):
        await asyncio.wait_for(link.unary(path("Wait"), b"", None, bytes), 20)
    assert dialer.connection is None
    await dialer.close()
    await until(lambda: received)


async def test_a_peer_that_was_only_busy_keeps_its_connection() -> None:
    visitors: list[asyncio.StreamWriter] = []
    gone: list[asyncio.StreamWriter] = []

    async def meet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        visitors.append(writer)
        if len(visitors) == 2:  # no longer busy: it serves the older connection first
            visitors[0].write(frames.frame(FrameType.PING, frames.ACK, 0, bytes(8)))
        writer.write(SETTINGS)
        await reader.read()
        writer.close()
        await writer.wait_closed()
        gone.append(writer)

    async with await asyncio.start_server(meet, "127.0.0.1", 0) as server:
        dialer = dialer_to(f"127.0.0.1:{server.sockets[0].getsockname()[1]}", idle_s=0.02)
        link = await link_of(dialer)
        call = link.unary(path("Wait"), b"", None, bytes)
        await until(lambda: len(visitors) == 2)
        await until(lambda: dialer._probe_task is None)
        assert dialer.connection is link
        assert not call.done()
        await dialer.close()
        await until(lambda: len(gone) == 2)


async def test_the_dialer_reconnects_to_a_restarted_peer() -> None:
    port = unused_port()
    dialer = dialer_to(f"127.0.0.1:{port}")
    for _ in range(3):
        async with direct_server(Service(), port=port):
            while not await dialer.connected(20):  # until the backoff ends
                await asyncio.sleep(0.005)
            link = await link_of(dialer)
            assert await link.unary(path("Echo"), b"again", 20, bytes) == b"again"
        await until(lambda: dialer.connection is None)
        assert not await dialer.connected(20)
    await dialer.close()


async def test_exhausted_stream_ids_open_a_new_connection_while_calls_finish() -> None:
    service, links = Service(), list[ServerConnection]()
    async with direct_server(service, links) as address:
        dialer = dialer_to(address, idle_s=0.01)
        first = await link_of(dialer)
        first._next_stream_id = frames.STREAM_MAX
        last = first.unary(path("Wait"), b"last", 60, bytes)
        assert dialer.connection is None
        second = await link_of(dialer)
        assert second is not first
        assert await second.unary(path("Echo"), b"other", 60, bytes) == b"other"
        service.go.set()
        assert await last == b"last"
        await until(lambda: first.is_closed)  # with its last call
        await until(lambda: links[0].is_closed)
        assert not second.is_closed
        await dialer.close()


async def test_connections_that_were_replaced_are_not_kept() -> None:
    links: list[ServerConnection] = []
    async with direct_server(Service(), links) as address:
        dialer = dialer_to(address)
        for _ in range(5):
            (await link_of(dialer))._next_stream_id = frames.STREAM_MAX + 2
        await link_of(dialer)
        assert not dialer._retiring
        await until(lambda: sum(not link.is_closed for link in links) == 1)
        await dialer.close()


async def test_a_connection_to_itself_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    # TCP connects a socket to itself if its ephemeral port happens to be the destination port.
    # This test forces that by binding the socket to that port.
    port = unused_port()
    loop = asyncio.get_running_loop()
    create: Any = loop.create_connection

    async def create_from_there(*arguments: Any) -> Any:
        return await create(*arguments, local_addr=("127.0.0.1", port))

    dialer = dialer_to(f"127.0.0.1:{port}", backoff_s_min=30, backoff_s_max=30)
    with monkeypatch.context() as context:
        context.setattr(loop, "create_connection", create_from_there)
        assert not await dialer.connected(20)
    assert dialer.problem == f"cannot connect to 127.0.0.1:{port}: connection refused"
    await dialer.close()
    await asyncio.sleep(0)
    with socket.socket() as free:  # without SO_REUSEADDR: nothing lingers there
        free.bind(("127.0.0.1", port))
