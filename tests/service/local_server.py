"""A node's server with a test service of raw bytes, and helpers to connect to it."""

import asyncio
from collections.abc import Sequence
from typing import Any

import grpc.aio

from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.dialer import Dialer
from kvstore.security.tls import TlsCredentials
from kvstore.server.service.rpc.handlers import Methods
from kvstore.server.service.server import REQUESTS_BYTES_MAX, NodeServer
from tests.net.http2.support import OPTIONS, Service, unused_port


class LocalServer:
    """A node's server with a service of raw bytes."""

    def __init__(
        self,
        host: str = "127.0.0.1",
        more: Sequence[Methods] = (),
        tls: TlsCredentials | None = None,
        requests_bytes: int = REQUESTS_BYTES_MAX,
    ) -> None:
        self._more = more
        self.service = Service()
        self.port = unused_port()
        self.address = f"{host}:{self.port}"
        self.server = NodeServer(self.address, tls, requests_bytes)

    async def __aenter__(self) -> LocalServer:
        await self.server.start([self.service.handler(), *self._more])
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.server.stop(None)

    def dialer(self, tls: TlsCredentials | None = None) -> Dialer:
        return Dialer(
            self.address,
            connect_timeout_s=20,
            backoff_s_min=0.01,
            backoff_s_max=0.01,
            idle_s=20,
            ping_timeout_s=20,
            tls=tls,
        )

    def channel(self) -> Any:
        return grpc.aio.insecure_channel(self.address, options=OPTIONS)


async def link_of(dialer: Dialer) -> ClientConnection:
    assert await dialer.connected(20), dialer.problem
    assert dialer.connection is not None
    return dialer.connection


async def open_raw_connection(
    door: LocalServer,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection("127.0.0.1", door.port)


async def read_until_closed(reader: asyncio.StreamReader) -> bytes:
    """Returns all bytes received until the connection closes."""
    received = b""
    async with asyncio.timeout(30):
        try:
            while data := await reader.read(1 << 16):
                received += data
        except ConnectionResetError:
            pass
    return received
