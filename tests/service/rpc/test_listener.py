"""A node that runs out of file descriptors refuses new clients and keeps serving the others."""

import asyncio
import os
import resource
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import ExitStack

import grpc
import pytest
import uvloop
from structlog.testing import capture_logs

from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.net.http2.dialer import Dialer
from kvstore.net.status import CallFailed
from kvstore.server.service.rpc import listener
from tests.net.http2.support import path
from tests.service.local_server import LocalServer, link_of
from tests.support.waiting import until


@pytest.fixture
async def door() -> AsyncIterator[LocalServer]:
    async with LocalServer() as opened:
        yield opened


def lowest_free() -> int:
    descriptor = os.dup(0)
    os.close(descriptor)
    return descriptor


def refuse_new_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the server refuse new clients. Peers are still accepted."""
    monkeypatch.setattr(
        "kvstore.server.service.server.can_accept_client", lambda _descriptor: False
    )


async def refusal_of(dialer: Dialer) -> CallFailed:
    with pytest.raises(CallFailed) as caught:
        await (await link_of(dialer)).unary(path("Echo"), b"late", 60, bytes)
    return caught.value


async def test_clients_beyond_the_limit_are_refused_and_the_others_served(
    door: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = door.dialer()
    link = await link_of(first)
    refuse_new_clients(monkeypatch)
    late = [door.dialer() for _ in range(5)]
    with capture_logs() as logs:
        for dialer in late:
            problem = await refusal_of(dialer)
            assert "as many connections as it can take" in problem.details
            assert classify_error(problem, "n1").verdict is RetryVerdict.AGAIN
    assert [each["log_level"] for each in logs] == ["warning"], "only one of the refusals is logged"
    assert await link.unary(path("Echo"), b"early", 60, bytes) == b"early"
    monkeypatch.undo()
    assert await (await link_of(late[0])).unary(path("Echo"), b"again", 60, bytes) == b"again"
    for dialer in (first, *late):
        await dialer.close()


async def test_a_peer_is_accepted_while_clients_are_refused(
    door: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse_new_clients(monkeypatch)
    dialer = door.dialer()
    ended: list[str] = []
    stream = (await link_of(dialer)).open_stream(
        path("Slow"), lambda _code, reason: ended.append(reason)
    )
    door.service.go.set()
    stream.write(b"round")
    await until(lambda: door.service.read == [b"round"])
    assert not ended
    await dialer.close()


async def test_a_grpcio_client_beyond_the_limit_is_refused_and_the_others_served(
    door: LocalServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with door.channel() as early, door.channel() as late:
        assert await early.unary_unary(path("Echo"))(b"early", timeout=60) == b"early"
        refuse_new_clients(monkeypatch)
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await late.unary_unary(path("Echo"))(b"late", timeout=60)
        assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
        assert await early.unary_unary(path("Echo"))(b"on", timeout=60) == b"on"


def test_a_node_that_ran_out_of_descriptors_accepts_again_when_some_are_free() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)

    async def run() -> None:
        async with LocalServer() as door:
            with ExitStack() as stack:
                # The first ones may get descriptors that earlier tests release only now.
                clients = [stack.enter_context(socket.socket()) for _ in range(8)]
                resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free(), hard))
                try:
                    with capture_logs() as logs:
                        for client in clients:
                            client.connect(("127.0.0.1", door.port))  # the kernel accepts it
                        await until(lambda: logs)
                finally:
                    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            dialer = door.dialer()
            assert await (await link_of(dialer)).unary(path("Echo"), b"on", 60, bytes) == b"on"
            await dialer.close()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run())


@pytest.mark.skipif(not hasattr(socket, "TCP_INFO"), reason="the system does not say")
async def test_the_listen_backlog_is_1024(door: LocalServer) -> None:
    tcp_info = door.server._listener._socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 32)
    (backlog,) = struct.unpack_from("=L", tcp_info, 28)  # of a listening socket: tcpi_sacked
    assert backlog == 1024


def test_a_node_may_open_as_many_files_as_the_system_allows() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(soft, 1000), hard))
    try:
        listener.raise_open_files_limit()
        raised, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        assert raised == min(hard, 65_536) or hard == resource.RLIM_INFINITY
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.parametrize("files", [256, 1024, 65_536])
def test_the_last_descriptors_are_reserved_for_peers_and_then_for_files(
    monkeypatch: pytest.MonkeyPatch, files: int
) -> None:
    monkeypatch.setattr(listener, "files_max", lambda: files)
    last_client = max(n for n in range(files) if listener.can_accept_client(n))
    last_peer = max(n for n in range(files) if listener.can_accept_peer(n))
    assert files // 2 < last_client < last_peer < files - 30
