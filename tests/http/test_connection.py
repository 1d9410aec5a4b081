"""The socket of a connection to the gateway."""

import asyncio
import socket
import sys
from unittest.mock import AsyncMock

import pytest

from kvstore.gateways.http.limits import PIECE_BYTES
from kvstore.gateways.http.server import HttpServer


@pytest.mark.skipif(sys.platform != "linux", reason="25 is Linux's number of TCP_NOTSENT_LOWAT")
async def test_the_socket_queues_little_so_that_a_stalled_reader_shows() -> None:
    ours, server = socket.socket(), HttpServer(AsyncMock(), connections_max=1)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        ours.connect(listening.getsockname())
        loop = asyncio.get_running_loop()
        transport, _ = await loop.connect_accepted_socket(server._new_connection, ours)
        queue_bytes = ours.getsockopt(socket.IPPROTO_TCP, 25)
        transport.abort()
        await asyncio.sleep(0)
    assert queue_bytes == PIECE_BYTES
