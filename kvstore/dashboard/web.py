"""A minimal HTTP server for one page: small requests, one per connection."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import unquote_to_bytes

HEAD_BYTES_MAX: Final = 32 << 10
"""The size limit of a request's head. It fits a 4,096-byte key, which URL encoding may triple."""
_BODY_BYTES_MAX: Final = 4 << 10
_TIMEOUT_S: Final = 20.0
_CONNECTIONS_MAX: Final = 128

_SAFETY: Final = {
    # The page loads nothing from other origins, cannot be framed, and builds no HTML from strings.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; "
    "img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


@dataclass(frozen=True, slots=True)
class HttpRequest:
    """An HTTP request."""

    method: str
    path: str
    query: Mapping[str, bytes]
    headers: Mapping[str, str]
    """The headers, by lower-case name."""
    body: bytes = b""


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response."""

    status: HTTPStatus
    body: bytes = b""
    content_type: str = "text/plain; charset=utf-8"

    def encoded(self) -> bytes:
        """Encodes the response, with the security headers."""
        headers = {
            "Content-Type": self.content_type,
            "Content-Length": str(len(self.body)),
            "Connection": "close",
            **_SAFETY,
        }
        lines = (f"{name}: {value}\r\n" for name, value in headers.items())
        start = f"HTTP/1.1 {self.status.value} {self.status.phrase}\r\n"
        return "".join((start, *lines, "\r\n")).encode() + self.body


def json_response(record: Mapping[str, Any], status: HTTPStatus = HTTPStatus.OK) -> Response:
    """Returns a response with `record` as JSON."""
    body = json.dumps(record, separators=(",", ":")).encode()
    return Response(status, body, "application/json")


def refusal(status: HTTPStatus, why: str) -> Response:
    """Returns an error response with the reason as JSON."""
    return json_response({"problem": why}, status)


def parsed_head(head: bytes) -> HttpRequest:
    """Parses a request line and headers. Raises ValueError if they are malformed."""
    first, *lines = head.decode("latin-1").rstrip("\r\n").split("\r\n")
    method, target, version = first.split(" ")
    if not version.startswith("HTTP/1.") or not target.startswith("/"):
        raise ValueError(first)
    headers: dict[str, str] = {}
    for line in lines:
        name, colon, value = line.partition(":")
        if not colon or name.lower() in headers:
            raise ValueError(line)
        headers[name.lower()] = value.strip()
    path, _, asked = target.partition("?")
    pairs = (pair.partition("=") for pair in asked.split("&") if pair)
    return HttpRequest(
        method, path, {name: unquote_to_bytes(value) for name, _, value in pairs}, headers
    )


class Site:
    """Serves HTTP connections, passing each request to the handler `answer`."""

    def __init__(self, answer: Callable[[HttpRequest], Awaitable[Response]]) -> None:
        self._answer = answer
        self._connections = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serves the one request of a connection."""
        self._connections += 1
        try:
            if self._connections <= _CONNECTIONS_MAX:
                async with asyncio.timeout(_TIMEOUT_S):
                    writer.write((await self._response(reader)).encoded())
                    await writer.drain()
        except (TimeoutError, ConnectionError, asyncio.IncompleteReadError):
            pass  # the client disconnected or timed out
        finally:
            self._connections -= 1
            writer.close()

    async def _response(self, reader: asyncio.StreamReader) -> Response:
        try:
            request = parsed_head(await reader.readuntil(b"\r\n\r\n"))
            length = int(request.headers.get("content-length", "0"))
        except asyncio.LimitOverrunError:
            return refusal(HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE, "the request is too long")
        except ValueError:
            return refusal(HTTPStatus.BAD_REQUEST, "malformed HTTP request")
        if not 0 <= length <= _BODY_BYTES_MAX:
            return refusal(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "the body is too long")
        body = await reader.readexactly(length)
        return await self._answer(
            HttpRequest(request.method, request.path, request.query, request.headers, body)
        )
