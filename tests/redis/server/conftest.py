"""Gateways on a store in memory, with connections in memory, in virtual time."""

import asyncio
from collections.abc import AsyncIterator, Callable
from io import BytesIO
from typing import Any

import pytest

from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.redis.conftest import words_of
from tests.redis.memory import MemoryClient
from tests.support.virtual_time import VirtualLoop

TIMEOUT_S = 100


def pytest_asyncio_loop_factories() -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    return {"loop": VirtualLoop}


def encoded(*request: Any) -> bytes:
    words = words_of(request)
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w) for w in words)


def _decoded(stream: BytesIO) -> Any:
    """A status is a str, and an error is a str that begins with "-"."""
    line = stream.readline().removesuffix(b"\r\n")
    kind, rest = line[:1], line[1:]
    if kind in b"+-":
        return line.removeprefix(b"+").decode(errors="replace")
    if kind == b":":
        return int(rest)
    if kind == b"_" or rest == b"-1":
        return None
    if kind in b"$=":
        return stream.read(int(rest) + 2)[:-2]
    if kind == b"%":
        return {_decoded(stream): _decoded(stream) for _ in range(int(rest))}
    assert kind in b"*~>", line
    return [_decoded(stream) for _ in range(int(rest))]


class Peer(asyncio.Transport):
    """A client, and the gateway's transport to it. `await peer("SET key", value)` is a command."""

    def __init__(self, gateway: RedisGateway) -> None:
        super().__init__({"peername": ("127.0.0.1", 5000), "sockname": ("127.0.0.1", 5001)})
        self.replies: asyncio.Queue[Any] = asyncio.Queue()
        self.unread_bytes = 0
        self.is_closed = False
        self.is_paused = False
        self.protocol = gateway.new_connection()
        self.protocol.connection_made(self)

    async def __call__(self, *request: Any) -> Any:
        self.send(*request)
        return await self.reply()

    def send(self, *request: Any) -> None:
        self.protocol.data_received(encoded(*request))

    async def pipeline(self, *requests: str) -> list[Any]:
        self.protocol.data_received(b"".join(map(encoded, requests)))
        return [await self.reply() for _ in requests]

    async def reply(self) -> Any:
        return await asyncio.wait_for(self.replies.get(), TIMEOUT_S)

    async def received(self) -> list[Any]:
        """Returns what arrives until everything has settled."""
        await asyncio.sleep(1)
        return [self.replies.get_nowait() for _ in range(self.replies.qsize())]

    def write(self, data: Any) -> None:
        stream = BytesIO(data)
        while stream.tell() < len(data):
            self.replies.put_nowait(_decoded(stream))

    def get_write_buffer_size(self) -> int:
        return self.unread_bytes

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        if not self.is_closed:
            self.is_closed = True
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    abort = close


@pytest.fixture
def kv() -> MemoryClient:
    client = MemoryClient()
    client.latency_s = 0.001
    return client


@pytest.fixture
async def gateway(kv: Any) -> AsyncIterator[RedisGateway]:
    async with RedisGateway(lambda _token: kv, GatewaySettings()) as running:
        yield running


@pytest.fixture
async def other_gateway(kv: Any) -> AsyncIterator[RedisGateway]:
    async with RedisGateway(lambda _token: kv, GatewaySettings()) as running:
        yield running


@pytest.fixture
async def peer(gateway: RedisGateway) -> Peer:
    return Peer(gateway)
