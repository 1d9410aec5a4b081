"""The node's server: health, reflection, timeouts, bad input, shutdown and listen addresses."""

import asyncio
import socket
import threading
from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc

from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.errors import ConfigurationError, Unavailable
from kvstore.net.binding import bind
from kvstore.net.http2 import frames, serving
from kvstore.net.http2.frames import FrameType
from kvstore.net.status import CallFailed
from kvstore.server.service import server
from tests.net.http2.support import SETTINGS, frames_of, path
from tests.service.local_server import LocalServer, link_of, open_raw_connection, read_until_closed
from tests.support.ipv6 import needs_ipv6
from tests.support.waiting import until

SERVING = health_pb2.HealthCheckResponse.SERVING
NOT_SERVING = health_pb2.HealthCheckResponse.NOT_SERVING
SERVICES = ["", "kvstore.v1.KV", "kvstore.v1.Admin", "cluster.v1.Peer", "grpc.health.v1.Health"]
OPENING = frames.PREFACE + SETTINGS


@pytest.fixture
async def door() -> AsyncIterator[LocalServer]:
    async with LocalServer() as opened:
        yield opened


def health_of(channel: grpc.aio.Channel) -> Any:
    return health_pb2_grpc.HealthStub(channel)


async def test_each_connection_and_each_call_lets_the_node_send_overdue_heartbeats() -> None:
    door, events = LocalServer(), list[None]()
    door.server.on_activity = lambda: events.append(None)
    async with door:
        async with door.channel() as channel:
            for _ in range(10):
                await health_of(channel).Check(health_pb2.HealthCheckRequest(), timeout=60)
            assert len(events) >= 11
        await until(lambda: len(events) >= 12)


# --- health and reflection


@pytest.mark.parametrize("service", SERVICES)
async def test_health_is_reported_for_every_service(door: LocalServer, service: str) -> None:
    ask = health_pb2.HealthCheckRequest(service=service)
    async with door.channel() as channel:
        assert (await health_of(channel).Check(ask, timeout=60)).status == NOT_SERVING
        await door.server.set_serving(serving=True)
        assert (await health_of(channel).Check(ask, timeout=60)).status == SERVING


async def test_health_of_an_unknown_service_is_not_found(door: LocalServer) -> None:
    ask = health_pb2.HealthCheckRequest(service="kvstore.v1.Nothing")
    async with door.channel() as channel:
        with pytest.raises(grpc.aio.AioRpcError, match="there is no service") as caught:
            await health_of(channel).Check(ask, timeout=60)
        assert caught.value.code() is grpc.StatusCode.NOT_FOUND
        watching = health_of(channel).Watch(ask, timeout=60)
        assert (await watching.read()).status == health_pb2.HealthCheckResponse.SERVICE_UNKNOWN
        watching.cancel()


async def test_a_health_watcher_gets_updates_after_another_has_cancelled(door: LocalServer) -> None:
    async with door.channel() as channel:
        ask = health_pb2.HealthCheckRequest()
        leaving, staying = (health_of(channel).Watch(ask, timeout=60) for _ in range(2))
        assert {(await each.read()).status for each in (leaving, staying)} == {NOT_SERVING}
        leaving.cancel()
        for serving_now, status in ((True, SERVING), (False, NOT_SERVING), (True, SERVING)):
            await door.server.set_serving(serving=serving_now)
            assert (await staying.read()).status == status
        staying.cancel()


async def test_reflection_lists_the_services_and_uses_no_threads(door: LocalServer) -> None:
    ask = reflection_pb2.ServerReflectionRequest(list_services="")
    before = set(threading.enumerate())
    async with door.channel() as channel:
        calls = []
        for _ in range(40):  # more than a pool of threads would have
            call: Any = reflection_pb2_grpc.ServerReflectionStub(channel).ServerReflectionInfo()
            await call.write(ask)
            listed = (await call.read()).list_services_response.service
            assert {each for each in SERVICES if each} <= {each.name for each in listed}
            calls.append(call)
        for call in calls:
            call.cancel()
    assert not [each for each in set(threading.enumerate()) - before if "Executor" in each.name]


async def test_reflection_ends_with_its_request_stream(door: LocalServer) -> None:
    ask = reflection_pb2.ServerReflectionRequest(file_containing_symbol="kvstore.v1.KV")
    async with door.channel() as channel:
        stub = reflection_pb2_grpc.ServerReflectionStub(channel)
        responses = [each async for each in stub.ServerReflectionInfo(iter([ask, ask]), timeout=60)]
    assert [each.HasField("file_descriptor_response") for each in responses] == [True, True]


# --- keep-alives and timeouts


async def test_frequent_pings_do_not_cause_a_goaway(door: LocalServer) -> None:
    reader, writer = await open_raw_connection(door)
    writer.write(OPENING)
    received = b""
    for number in range(8):
        payload = bytes([number] * 8)
        writer.write(frames.frame(FrameType.PING, 0, 0, payload))
        async with asyncio.timeout(30):
            while frames.frame(FrameType.PING, frames.ACK, 0, payload) not in received:
                received += await reader.readexactly(1)
        await asyncio.sleep(0.06)
    assert FrameType.GOAWAY not in [kind for kind, *_ in frames_of(received)]
    writer.close()


async def test_a_client_that_ignores_pings_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    assert server._IDLE_S + server._PING_TIMEOUT_S == 80
    monkeypatch.setattr(server, "_IDLE_S", 0.1)
    monkeypatch.setattr(server, "_PING_TIMEOUT_S", 0.1)
    async with LocalServer() as door:
        reader, writer = await open_raw_connection(door)
        writer.write(OPENING)  # and never reply to a ping
        assert FrameType.PING in [kind for kind, *_ in frames_of(await read_until_closed(reader))]
        writer.close()


async def test_an_incomplete_http2_handshake_times_out(
    door: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(serving, "_HANDSHAKE_TIMEOUT_S", 0.05)
    for said in (b"", OPENING[:10], OPENING[:-1]):
        reader, writer = await open_raw_connection(door)
        writer.write(said)
        assert b"nothing was received" in await read_until_closed(reader)
        writer.close()
    await until(lambda: not door.server.links)


async def test_the_handshake_timeout_does_not_apply_after_the_settings(
    door: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(serving, "_HANDSHAKE_TIMEOUT_S", 0.05)
    dialer = door.dialer()
    link = await link_of(dialer)
    await asyncio.sleep(0.1)
    assert await link.unary(path("Echo"), b"later", 60, bytes) == b"later"
    await dialer.close()


# --- slow, malformed and aborted connections


async def test_the_preface_may_arrive_byte_by_byte(door: LocalServer) -> None:
    reader, writer = await open_raw_connection(door)
    for at in range(len(OPENING)):
        writer.write(OPENING[at : at + 1])
        await writer.drain()
        await asyncio.sleep(0.001)
    received = b""
    async with asyncio.timeout(30):
        while frames.frame(FrameType.SETTINGS, frames.ACK, 0) not in received:
            received += await reader.readexactly(1)
    writer.close()
    await until(lambda: not door.server.links)


@pytest.mark.parametrize(
    "said",
    [
        b"*1\r\n$4\r\nPING\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(300),
        bytes(range(256)) * 20,
        SETTINGS,
        frames.PREFACE[:-1] + b"x",
        frames.PREFACE + b"\xff" * 100,
        frames.PREFACE + frames.frame(FrameType.PING, 0, 0, bytes(8)),
        OPENING + b"\xff" * 100,
        OPENING + frames.frame(FrameType.HEADERS, frames.END_HEADERS, 1, b"\xff"),
    ],
    ids=[
        "Redis",
        "TLS",
        "noise",
        "no preface",
        "a wrong preface",
        "noise after the preface",
        "no settings",
        "noise after the settings",
        "bad headers",
    ],
)
async def test_an_unknown_protocol_ends_the_connection_with_a_goaway(
    door: LocalServer, said: bytes
) -> None:
    reader, writer = await open_raw_connection(door)
    writer.write(said)
    kinds = [kind for kind, *_ in frames_of(await read_until_closed(reader))]
    assert kinds[-1] == FrameType.GOAWAY
    writer.close()
    await until(lambda: not door.server.links)


async def test_connections_that_are_aborted_at_once_leak_nothing(door: LocalServer) -> None:
    for _ in range(20):
        _reader, writer = await open_raw_connection(door)
        writer.write(OPENING)
        await writer.drain()
        writer.transport.abort()
    await until(lambda: not door.server.links and not door.server._setup_tasks)


# --- large requests


@pytest.mark.parametrize("kind", ["ours", "gRPC's own"])
async def test_large_requests_of_a_greedy_client_are_refused_and_another_is_served(
    kind: str,
) -> None:
    large = bytes(1 << 20)
    async with LocalServer(requests_bytes=8 << 20) as door, door.channel() as channel:
        greedy, modest = door.dialer(), door.dialer()
        link = await link_of(greedy)

        def ask(method: str) -> Any:
            if kind == "ours":
                return link.unary(path(method), large, 60, bytes)
            return asyncio.ensure_future(channel.unary_unary(path(method))(large, timeout=60))

        calls = [ask("Wait") for _ in range(10)]
        await until(lambda: sum(call.done() for call in calls) == 6)
        assert await (await link_of(modest)).unary(path("Echo"), large, 60, bytes) == large
        door.service.go.set()
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
        assert outcomes.count(large) == 4, "half of the quota"
        for each in outcomes:
            if isinstance(each, CallFailed):
                assert classify_error(each, "n1").verdict is RetryVerdict.OVERLOADED
            if isinstance(each, grpc.aio.AioRpcError):
                assert each.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
                assert "send fewer at once" in (each.details() or "")
        for _ in range(10):
            assert await ask("Echo") == large
        await greedy.close()
        await modest.close()


# --- shutdown


async def test_stopping_lets_calls_finish_and_ends_all_connections() -> None:
    door = LocalServer()
    async with door, door.channel() as channel:
        dialer = door.dialer()
        link = await link_of(dialer)
        direct = link.unary(path("Wait"), b"direct", 60, bytes)
        foreign = asyncio.ensure_future(channel.unary_unary(path("Wait"))(b"foreign", timeout=60))
        await until(lambda: door.service.running == 2)
        reader, silent = await open_raw_connection(door)
        await until(lambda: len(door.server.links) == 3)
        stopping = asyncio.create_task(door.server.stop(60))
        await until(lambda: not link.is_open)
        assert b"the node is stopping" in await read_until_closed(reader)
        with pytest.raises(OSError, match=r"."):
            await open_raw_connection(door)
        door.service.go.set()
        assert await direct == b"direct"
        assert await foreign == b"foreign"
        await asyncio.wait_for(stopping, 30)
        await until(lambda: link.is_closed and not door.server.links)
        silent.close()
        await dialer.close()


async def test_the_port_is_released_when_the_server_stops() -> None:
    door = LocalServer()
    async with door:
        pass
    bind(door.address).close()


# --- listen addresses


def test_a_port_in_use_or_an_invalid_address_is_a_configuration_error() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        for listen in (
            f"127.0.0.1:{port}",
            "127.0.0.1:99999",
            "127.0.0.1:-1",
            "127.0.0.1:http",
            "127.0.0.1:",
            "127.0.0.1",
        ):
            with pytest.raises(ConfigurationError) as caught:
                bind(listen)
            assert str(caught.value) == (
                f"cannot listen on {listen}: the port is in use or not allowed; stop what uses it"
                " or choose another with --listen"
            )


@pytest.mark.parametrize("listen", ["203.0.113.7:7000", "[::zz]:7000"])
def test_an_address_that_the_machine_lacks_may_still_come_up(listen: str) -> None:
    with pytest.raises(Unavailable, match="does not have that address, or not yet"):
        bind(listen)


def test_all_addresses_are_those_of_ipv4_on_a_machine_without_ipv6(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: False)
    with bind("[::]:0") as listening:
        assert listening.getsockname()[0] == "0.0.0.0"


@needs_ipv6
@pytest.mark.parametrize("host", ["[::1]", "[::]"])
async def test_addresses_of_ipv6_are_served(host: str) -> None:
    async with LocalServer(host) as door:
        reached = ["[::1]", "127.0.0.1"] if host == "[::]" else ["[::1]"]
        for each in reached:
            door.address = f"{each}:{door.port}"
            dialer = door.dialer()
            assert await (await link_of(dialer)).unary(path("Echo"), b"6", 60, bytes) == b"6"
            await dialer.close()
            async with door.channel() as channel:
                assert await channel.unary_unary(path("Echo"))(b"6", timeout=60) == b"6"


def test_accepted_sockets_have_tcp_nodelay() -> None:
    with bind("127.0.0.1:0") as listening, socket.create_connection(listening.getsockname()):
        accepted, _ = listening.accept()
        with accepted:
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


async def test_reflection_v1_is_served(door: LocalServer) -> None:
    ask = reflection_pb2.ServerReflectionRequest(list_services="").SerializeToString()
    async with door.channel() as channel:
        call = channel.stream_stream("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo")
        (answer,) = [each async for each in call(iter([ask]), timeout=60)]
    assert b"kvstore.v1.KV" in answer
