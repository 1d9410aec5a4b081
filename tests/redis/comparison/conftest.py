"""A real Redis 7.0 and a gateway, with connections that keep the type of every reply."""

import asyncio
import os
import shutil
import socket
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest

from kvstore.gateways.redis.core.replies import encode
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.gateways.redis.server.users import ClientFactory
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports


@pytest.fixture(scope="session")
def redis_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    program = shutil.which("redis-server")
    if not program or b" v=7.0." not in subprocess.check_output([program, "--version"]):
        pytest.skip("needs redis-server 7.0: run tests/install_programs.sh")
    (port,) = free_ports(HOST, 1)
    command = [program, "--bind", HOST, "--port", str(port), "--save", ""]
    command += ["--hash-max-listpack-value", "1000"]  # hashes keep their order, as ours do
    with subprocess.Popen(
        command,
        cwd=tmp_path_factory.mktemp("redis"),
        env=os.environ | {"LC_ALL": "C"},
        stdout=subprocess.DEVNULL,
    ) as server:
        try:
            while not _listens(port):
                assert server.poll() is None, "redis-server has exited"
                time.sleep(0.02)
            yield port
        finally:
            server.kill()


def _listens(port: int) -> bool:
    with suppress(OSError), socket.create_connection((HOST, port)):
        return True
    return False


class Connection:
    """An aggregate is a list that begins with its type. A bulk string is bytes, and any other
    reply is its line as a str."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer

    async def __call__(self, *words: bytes) -> Any:
        self._writer.write(encode(list(words), 2))
        return await self.reply()

    async def reply(self) -> Any:
        line = (await self._reader.readuntil(b"\r\n"))[:-2].decode("latin-1")
        kind, rest = line[0], line[1:]
        if kind in "$=" and rest != "-1":
            return (await self._reader.readexactly(int(rest) + 2))[:-2]
        if kind in "*~%>" and rest != "-1":
            count = int(rest) * (2 if kind == "%" else 1)
            return [kind, *[await self.reply() for _ in range(count)]]
        return line


@asynccontextmanager
async def connected(port: int, protocol: int) -> AsyncIterator[Connection]:
    """Flushes the server, and yields a connection to it."""
    reader, writer = await asyncio.open_connection(HOST, port)
    try:
        connection = Connection(reader, writer)
        await connection(b"HELLO", b"%d" % protocol)
        assert await connection(b"FLUSHALL") == "+OK"
        yield connection
    finally:
        writer.close()
        await writer.wait_closed()


@asynccontextmanager
async def gateway_port(connect: ClientFactory) -> AsyncIterator[int]:
    settings = GatewaySettings(prefix=b"comparison/", timeout_s=60)
    async with RedisGateway(connect, settings) as gateway:
        bound = socket.create_server((HOST, 0))
        await gateway.listen(bound)
        yield bound.getsockname()[1]
