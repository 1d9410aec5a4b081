"""The client's channel, against a node's server and a grpcio server."""

import asyncio
import subprocess
import sys
from collections.abc import AsyncIterator
from typing import Any

import grpc
import grpc.aio
import pytest

from kvstore.client.admin.scrub import SCRUB
from kvstore.client.transport.channel import GET_MAP, STATUS, DirectChannel
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.server.service.rpc.handlers import ADMIN, service_methods
from kvstore.server.service.server import NodeServer
from tests.net.http2.support import OPTIONS, grpcio_handler, unused_port
from tests.support.waiting import until

REQUEST = admin_pb2.StatusRequest()


class Admin:
    """Serves `GetMap` at once, and `Status` when `go` is set."""

    def __init__(self) -> None:
        self.go = asyncio.Event()
        self.running = 0
        self.cancelled = 0

    async def get_map(self, _request: Any, _context: Any) -> admin_pb2.GetMapResponse:
        return admin_pb2.GetMapResponse()

    async def status(self, _request: Any, _context: Any) -> admin_pb2.StatusResponse:
        self.running += 1
        try:
            await self.go.wait()
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        return admin_pb2.StatusResponse()


@pytest.fixture
async def admin() -> Admin:
    return Admin()


@pytest.fixture(params=["a node", "gRPC's own server"])
async def address(admin: Admin, request: pytest.FixtureRequest) -> AsyncIterator[str]:
    port = unused_port()
    server: Any
    if request.param == "a node":
        server = NodeServer(f"127.0.0.1:{port}")
        await server.start([service_methods(ADMIN, admin)])
    else:
        server = grpc.aio.server(options=OPTIONS)
        server.add_generic_rpc_handlers((grpcio_handler(service_methods(ADMIN, admin)),))
        server.add_insecure_port(f"127.0.0.1:{port}")
        await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(None)


@pytest.fixture
async def channel(address: str) -> AsyncIterator[DirectChannel]:
    channel = DirectChannel(address)
    yield channel
    await channel.close()


async def test_a_call_connects_automatically(channel: DirectChannel) -> None:
    answer = await channel.call(GET_MAP, admin_pb2.GetMapRequest(), 20)
    assert isinstance(answer, admin_pb2.GetMapResponse)
    assert channel.is_ready()
    assert not channel.is_down()


async def test_a_channel_is_ready_once_it_has_connected(channel: DirectChannel) -> None:
    assert not channel.is_ready()
    assert await channel.connected(20)
    assert channel.is_ready()


async def test_a_call_past_its_deadline_fails_and_is_cancelled_on_the_server(
    channel: DirectChannel, admin: Admin
) -> None:
    assert await channel.connected(20)
    with pytest.raises(CallFailed) as caught:
        await channel.call(STATUS, REQUEST, 0.3)
    assert caught.value.code is Code.DEADLINE_EXCEEDED
    await until(lambda: admin.running == admin.cancelled)


async def test_a_caller_that_is_cancelled_cancels_its_call(
    channel: DirectChannel, admin: Admin
) -> None:
    asking = asyncio.ensure_future(channel.call(STATUS, REQUEST, 60))
    await until(lambda: admin.running == 1)
    asking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asking
    await until(lambda: admin.cancelled == 1)


async def test_closing_a_channel_fails_pending_and_later_calls(
    channel: DirectChannel, admin: Admin
) -> None:
    asking = asyncio.ensure_future(channel.call(STATUS, REQUEST, 60))
    await until(lambda: admin.running == 1)
    await channel.close()
    with pytest.raises(CallFailed, match="the client closed the connection"):
        await asking
    with pytest.raises(CallFailed, match="the connection is closed"):
        await channel.call(STATUS, REQUEST, 60)


async def test_a_method_that_the_node_does_not_know_is_unimplemented(
    channel: DirectChannel,
) -> None:
    with pytest.raises(CallFailed) as caught:
        await channel.call(SCRUB, admin_pb2.ScrubRequest(), 20)
    assert caught.value.code is Code.UNIMPLEMENTED


async def test_a_call_to_a_closed_port_is_unavailable_with_the_reason() -> None:
    address = f"127.0.0.1:{unused_port()}"
    channel = DirectChannel(address)
    with pytest.raises(CallFailed, match=f"cannot connect to {address}") as caught:
        await channel.call(STATUS, REQUEST, 20)
    assert caught.value.code is Code.UNAVAILABLE
    await channel.close()


def test_importing_the_client_does_not_import_grpcio() -> None:
    """Importing grpcio takes longer than a get."""
    code = "import sys; from kvstore import AsyncClient; sys.exit('grpc' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
