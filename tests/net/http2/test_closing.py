"""A server that closes leaves no connection behind."""

import asyncio
import socket

import pytest

from kvstore.net.closing import close_server
from tests.support.turns import settled


@pytest.mark.parametrize("turns", range(5))
async def test_a_connection_that_arrives_as_the_server_closes_is_served_or_reset(turns):
    server = await asyncio.start_server(lambda _reader, writer: writer.close(), "127.0.0.1", 0)
    with socket.create_connection(server.sockets[0].getsockname(), timeout=30) as client:
        for _ in range(turns):
            await asyncio.sleep(0)
        await close_server(server)
        await settled()
        try:
            received = client.recv(1)
        except ConnectionResetError:
            received = b""
    assert received == b""
