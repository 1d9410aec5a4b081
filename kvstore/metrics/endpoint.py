"""The HTTP port for monitoring (`--metrics-listen`): `/metrics` and the health probes.

The port is open from the start of the process, even while the node recovers or waits for its
cluster. Each connection serves one request.
"""

from __future__ import annotations

import asyncio
from http import HTTPStatus
from typing import Final, Self

import structlog

from kvstore.metrics.report import report
from kvstore.metrics.sources import MetricSources
from kvstore.service.catch_up import STARTING, outage_reason
from kvstore.service.rpc.listener import bind

_REQUEST_BYTES_MAX: Final = 16 << 10
_TIMEOUT_S: Final = 10.0
_VISITORS_MAX: Final = 64
_PATHS: Final = "there are /metrics, /healthz, /readyz and /caughtupz\n"
_METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_TEXT_TYPE: Final = "text/plain; charset=utf-8"

_log: Final = structlog.get_logger("kvstore.node")


class Endpoint:
    """The HTTP server for metrics and health checks. Use it with `async with`."""

    def __init__(self, listen: str) -> None:
        """Binds `listen` ("host:port"). Raises ConfigurationError on failure."""
        self._socket = bind(listen, "--metrics-listen")
        self._server: asyncio.Server
        self._visitors = 0
        self.node: MetricSources | None = None
        """The node to report on; None while no node is running."""
        self.lag_reason = STARTING
        """Why the running node has not caught up; empty once it has."""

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
        self._visitors += 1
        try:
            if self._visitors <= _VISITORS_MAX:
                async with asyncio.timeout(_TIMEOUT_S):
                    head = await reader.readuntil(b"\r\n\r\n")
                    writer.write(await self._response(head))
                    await writer.drain()
        except (TimeoutError, ConnectionError, asyncio.IncompleteReadError):
            pass  # the client disconnected or timed out
        except asyncio.LimitOverrunError:
            writer.write(_response(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE))
        finally:
            self._visitors -= 1
            writer.close()

    async def _response(self, head: bytes) -> bytes:
        method, _, rest = head.partition(b" ")
        if method not in (b"GET", b"HEAD"):
            return _response(HTTPStatus.METHOD_NOT_ALLOWED)
        path = rest.split(b" ", 1)[0].split(b"?", 1)[0]
        response = await self._page(path)
        return response if method == b"GET" else response.partition(b"\r\n\r\n")[0] + b"\r\n\r\n"

    async def _page(self, path: bytes) -> bytes:
        node = self.node
        match path:
            case b"/healthz":
                return _response(HTTPStatus.OK, "alive\n")
            case b"/readyz":
                return _probe("ready", outage_reason(node.view) if node else STARTING)
            case b"/caughtupz":
                return _probe("caught up", self.lag_reason if node else STARTING)
            case b"/metrics" if node is not None:
                return _response(HTTPStatus.OK, await report(node), _METRICS_TYPE)
            case b"/metrics":
                return _response(HTTPStatus.SERVICE_UNAVAILABLE, "starting\n")
        return _response(HTTPStatus.NOT_FOUND, _PATHS)


def _probe(success: str, problem: str) -> bytes:
    status = HTTPStatus.SERVICE_UNAVAILABLE if problem else HTTPStatus.OK
    return _response(status, f"{problem or success}\n")


def _response(status: HTTPStatus, text: str = "", content_type: str = _TEXT_TYPE) -> bytes:
    body = (text or f"{status.phrase}\n").encode()
    head = (
        f"HTTP/1.1 {status.value} {status.phrase}\r\nContent-Type: {content_type}\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    )
    return head.encode() + body
