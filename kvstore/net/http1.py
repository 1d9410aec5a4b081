"""The HTTP/1 server behind the dashboard and the metrics port. A connection serves one request."""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote_to_bytes

import h11

from kvstore.net.binding import enable_keep_alive

TEXT_TYPE: Final = "text/plain; charset=utf-8"
_BODY_BYTES_MAX: Final = 4 << 10


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An HTTP request."""

    method: str
    path: str
    query: Mapping[str, bytes]
    headers: Mapping[str, str]
    """The headers, by lower-case name."""
    body: bytes = b""
    repeats_header: bool = False
    """Whether a header occurred more than once. `headers` has its last value."""


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """An HTTP response."""

    status: HTTPStatus
    body: bytes = b""
    content_type: str = TEXT_TYPE


@dataclass(slots=True, kw_only=True)
class HttpServer:
    """A minimal HTTP/1 server that passes each request to `respond`, with limits on header size,
    connections and time. Close its listeners with `closing.close_server`."""

    respond: Callable[[HttpRequest], Awaitable[HttpResponse]]
    error_response: Callable[[HTTPStatus, str], HttpResponse]
    """Builds the response to a request that is malformed or too long, from status and reason."""
    head_bytes_max: int
    connections_max: int
    timeout_s: float
    """The time limit for a connection, from its start to the end of the response."""
    headers: Mapping[str, str] = field(default_factory=dict)
    """Added to every response."""
    _connections: int = field(default=0, init=False)

    async def listen(self, host: str, port: int) -> asyncio.Server:
        """Binds an address and serves it. Raises OSError."""
        server = await asyncio.start_server(self._serve, host, port, limit=self.head_bytes_max)
        for listening in server.sockets:
            enable_keep_alive(listening)
        return server

    async def listen_on(self, bound: socket.socket) -> asyncio.Server:
        """Serves a socket that is already bound."""
        return await asyncio.start_server(self._serve, sock=bound, limit=self.head_bytes_max)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            if self._connections <= self.connections_max:
                async with asyncio.timeout(self.timeout_s):
                    writer.write(await self._exchange(reader))
                    await writer.drain()
        except TimeoutError, ConnectionError, asyncio.IncompleteReadError:
            pass  # the client disconnected or timed out
        finally:
            self._connections -= 1
            writer.close()

    async def _exchange(self, reader: asyncio.StreamReader) -> bytes:
        """Reads one request, and returns the encoded response."""
        connection, method = h11.Connection(h11.SERVER), b""
        try:
            head = await _read_head(connection, reader)
            method = head.method
            response = await self.respond(_request(head, await _read_body(connection, reader)))
        except _BadHttpRequest as refused:
            response = self.error_response(refused.status, str(refused))
        except h11.RemoteProtocolError:
            response = self.error_response(HTTPStatus.BAD_REQUEST, "malformed HTTP request")
        headers = {
            "Content-Type": response.content_type,
            "Content-Length": str(len(response.body)),
            "Connection": "close",
            **self.headers,
        }
        status = response.status
        start = h11.Response(status_code=status, reason=status.phrase, headers=[*headers.items()])
        return connection.send(start) + (b"" if method == b"HEAD" else response.body)


class _BadHttpRequest(Exception):
    """A request exceeds a size limit, and gets the HTTP error `status`."""

    def __init__(self, status: HTTPStatus, reason: str) -> None:
        super().__init__(reason)
        self.status = status


async def _read_head(connection: h11.Connection, reader: asyncio.StreamReader) -> h11.Request:
    try:
        data = await reader.readuntil(b"\r\n\r\n")
    except asyncio.LimitOverrunError:
        status = HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE
        raise _BadHttpRequest(status, "the request is too long") from None
    # Hand-written health probes often omit the Host header, which only HTTP/1.1 requires.
    connection.receive_data(data.replace(b" HTTP/1.1\r\n", b" HTTP/1.0\r\n", 1))
    head = connection.next_event()
    if not isinstance(head, h11.Request) or not head.target.startswith(b"/"):
        raise h11.RemoteProtocolError("not a request for a path")
    if int(dict(head.headers).get(b"content-length", 0)) > _BODY_BYTES_MAX:
        raise _BadHttpRequest(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "the body is too long")
    return head


async def _read_body(connection: h11.Connection, reader: asyncio.StreamReader) -> bytes:
    body, received = b"", 0
    while not isinstance(event := connection.next_event(), h11.EndOfMessage):
        if isinstance(event, h11.Data):
            body += event.data
            continue
        data = await reader.read(_BODY_BYTES_MAX)
        received += len(data)
        if received > _BODY_BYTES_MAX:  # a chunked body announces no length
            raise _BadHttpRequest(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "the body is too long")
        connection.receive_data(data)
    return body


def _request(head: h11.Request, body: bytes) -> HttpRequest:
    path, _, query_string = head.target.decode().partition("?")
    pairs = (pair.partition("=") for pair in query_string.split("&") if pair)
    query = {name: unquote_to_bytes(value) for name, _, value in pairs}
    headers = {name.decode(): value.decode("latin-1") for name, value in head.headers}
    repeats_header = len(headers) < len(head.headers)
    return HttpRequest(head.method.decode(), path, query, headers, body, repeats_header)
