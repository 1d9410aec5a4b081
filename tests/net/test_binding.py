"""Every listener has the kernel probe its callers, whose hosts may vanish without a reset."""

import socket
import sys

import pytest

from kvstore.net.binding import KEEP_ALIVE_S, bind
from kvstore.net.closing import close_server
from kvstore.net.http1 import HttpResponse, HttpServer
from tests.net.test_http1 import echo

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads options of Linux")


def test_accepted_connections_are_probed() -> None:
    """The ports of nodes, of the Redis gateway and of metrics all come from `bind`."""
    with bind("127.0.0.1:0") as listening, socket.create_connection(listening.getsockname()):
        accepted, _ = listening.accept()
        with accepted:
            assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == KEEP_ALIVE_S
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) == KEEP_ALIVE_S


async def test_an_http_server_that_binds_its_own_port_probes_too() -> None:
    site = HttpServer(
        respond=echo,
        error_response=lambda status, _reason: HttpResponse(status, b""),
        head_bytes_max=1000,
        connections_max=1,
        timeout_s=1,
    )
    server = await site.listen("127.0.0.1", 0)
    assert server.sockets[0].getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    await close_server(server)
