"""The HTTP/1 server answers one request per connection, within its limits."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from http import HTTPStatus

import pytest

from kvstore.net.closing import close_server
from kvstore.net.http1 import HttpRequest, HttpResponse, HttpServer

CHUNKED = b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n"


async def echo(request: HttpRequest) -> HttpResponse:
    return HttpResponse(HTTPStatus.OK, request.query.get("q", b"") + request.body)


@asynccontextmanager
async def serving(connections_max: int = 4, timeout_s: float = 60) -> AsyncIterator[int]:
    site = HttpServer(
        respond=echo,
        error_response=lambda status, reason: HttpResponse(status, reason.encode()),
        head_bytes_max=1000,
        connections_max=connections_max,
        timeout_s=timeout_s,
        headers={"X-Site": "test"},
    )
    server = await site.listen("127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        await close_server(server)


async def exchange(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(request)
        return await reader.read()
    finally:
        writer.close()
        await writer.wait_closed()


@pytest.mark.parametrize(
    ("request_", "status", "body"),
    [
        (b"GET /?q=%ff%20a HTTP/1.1\r\nHost: h\r\n\r\n", 200, b"\xff a"),
        (b"GET /?q=no-host HTTP/1.1\r\n\r\n", 200, b"no-host"),
        (b"GET /?q=old HTTP/1.0\r\n\r\n", 200, b"old"),
        (b"HEAD /?q=hidden HTTP/1.1\r\n\r\n", 200, b""),
        (b"POST / HTTP/1.1\r\nContent-Length: 4096\r\n\r\n" + b"x" * 4096, 200, b"x" * 4096),
        (CHUNKED + b"1\r\na\r\n1\r\nb\r\n0\r\n\r\n", 200, b"ab"),
        (b"POST / HTTP/1.1\r\nContent-Length: 4097\r\n\r\n", 413, b"the body is too long"),
        (CHUNKED + b"1001\r\n" + b"x" * 4091, 413, b"the body is too long"),
        (b"GET /" + b"x" * 1000 + b" HTTP/1.1\r\n\r\n", 431, b"the request is too long"),
        (b"GET /\xff HTTP/1.1\r\n\r\n", 400, b"malformed HTTP request"),
        (b"GET elsewhere HTTP/1.1\r\n\r\n", 400, b"malformed HTTP request"),
        (b"\r\n\r\n", 400, b"malformed HTTP request"),
    ],
    ids=lambda value: repr(value)[:40],
)
async def test_a_request_is_served_or_refused_with_the_right_status(
    request_: bytes, status: int, body: bytes
) -> None:
    async with serving() as port:
        head, _, received = (await exchange(port, request_)).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 %d " % status)
    assert b"X-Site: test" in head
    assert received == body


async def test_a_silent_connection_is_closed_after_the_timeout() -> None:
    async with serving(timeout_s=0.01) as port:
        assert await exchange(port, b"") == b""


async def test_a_connection_beyond_the_limit_is_closed_at_once() -> None:
    async with serving(connections_max=0, timeout_s=3600) as port:
        assert await exchange(port, b"") == b""
