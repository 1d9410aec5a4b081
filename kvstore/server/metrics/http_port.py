"""The HTTP port of `--metrics-listen`, for nodes and long-running commands."""

import asyncio
from abc import ABC, abstractmethod
from http import HTTPStatus
from typing import Final, Self

import structlog

from kvstore.net.binding import bind
from kvstore.net.closing import close_server
from kvstore.net.http1 import TEXT_TYPE, HttpRequest, HttpResponse, HttpServer

METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
_HEAD_BYTES_MAX: Final = 16 << 10
_TIMEOUT_S: Final = 10.0
_CONNECTIONS_MAX: Final = 64

_log: Final = structlog.get_logger("kvstore.node")


class HttpPort(ABC):
    """The base class of the HTTP servers for metrics and health probes. Subclasses implement
    `page`. Use it with `async with`."""

    def __init__(self, listen: str) -> None:
        """Binds `listen` ("host:port"). Raises ConfigurationError on failure."""
        self._socket = bind(listen, "--metrics-listen")
        self._server: asyncio.Server

    @abstractmethod
    async def page(self, path: str) -> HttpResponse:
        """Returns the response to a GET of `path`."""

    async def __aenter__(self) -> Self:
        site = HttpServer(
            respond=self._respond,
            error_response=lambda status, reason: text_response(status, f"{reason}\n"),
            head_bytes_max=_HEAD_BYTES_MAX,
            connections_max=_CONNECTIONS_MAX,
            timeout_s=_TIMEOUT_S,
        )
        self._server = await site.listen_on(self._socket)
        host, port, *_ = self._socket.getsockname()
        if structlog.is_configured():  # otherwise the line would land among a command's results
            _log.info("metrics are served", host=host, port=port)
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await close_server(self._server)

    async def _respond(self, request: HttpRequest) -> HttpResponse:
        if request.method not in ("GET", "HEAD"):
            return text_response(HTTPStatus.METHOD_NOT_ALLOWED, "Method Not Allowed\n")
        return await self.page(request.path)


def probe_response(success: str, problem: str) -> HttpResponse:
    """Returns the response to a health probe: 503 with the text `problem` if that is not empty, or
    else 200 with the text `success`."""
    status = HTTPStatus.SERVICE_UNAVAILABLE if problem else HTTPStatus.OK
    return text_response(status, f"{problem or success}\n")


def text_response(status: HTTPStatus, text: str, content_type: str = TEXT_TYPE) -> HttpResponse:
    """Returns a response with `text` as its body."""
    return HttpResponse(status, text.encode(), content_type)
