"""A small HTTP server for `--metrics-listen`. Each connection serves one request."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from http import HTTPStatus
from typing import Final, Self

import structlog

from kvstore.service.rpc.listener import bind

METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_TEXT_TYPE: Final = "text/plain; charset=utf-8"
_REQUEST_BYTES_MAX: Final = 16 << 10
_TIMEOUT_S: Final = 10.0
_CONNECTIONS_MAX: Final = 64

_log: Final = structlog.get_logger("kvstore.node")


class HttpPort(ABC):
    """Serves the pages that a subclass defines. Use it with `async with`."""

    def __init__(self, listen: str) -> None:
        """Binds `listen` ("host:port"). Raises ConfigurationError on failure."""
        self._socket = bind(listen, "--metrics-listen")
        self._server: asyncio.Server
        self._connections = 0

    @abstractmethod
    async def page(self, path: bytes) -> bytes:
        """Returns the `response` to a GET of `path`."""

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(
            self._answer, sock=self._socket, limit=_REQUEST_BYTES_MAX
        )
        host, port, *_ = self._socket.getsockname()
        _log.info("metrics are served", host=host, port=port)
        return self

    async def __aexit__(self, *_exception: object) -> None:
        self._server.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections += 1
        try:
            if self._connections <= _CONNECTIONS_MAX:
                async with asyncio.timeout(_TIMEOUT_S):
                    head = await reader.readuntil(b"\r\n\r\n")
                    writer.write(await self._response(head))
                    await writer.drain()
        except (TimeoutError, ConnectionError, asyncio.IncompleteReadError):
            pass  # the client disconnected or timed out
        except asyncio.LimitOverrunError:
            writer.write(response(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE))
        finally:
            self._connections -= 1
            writer.close()

    async def _response(self, head: bytes) -> bytes:
        method, _, rest = head.partition(b" ")
        if method not in (b"GET", b"HEAD"):
            return response(HTTPStatus.METHOD_NOT_ALLOWED)
        path = rest.split(b" ", 1)[0].split(b"?", 1)[0]
        page = await self.page(path)
        return page if method == b"GET" else page.partition(b"\r\n\r\n")[0] + b"\r\n\r\n"


def probe(success: str, problem: str) -> bytes:
    """Returns the response to a health probe, which fails if there is a `problem`."""
    status = HTTPStatus.SERVICE_UNAVAILABLE if problem else HTTPStatus.OK
    return response(status, f"{problem or success}\n")


def response(status: HTTPStatus, text: str = "", content_type: str = _TEXT_TYPE) -> bytes:
    """Returns a complete HTTP response."""
    body = (text or f"{status.phrase}\n").encode()
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: {content_type}\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    )
    return head.encode() + body
