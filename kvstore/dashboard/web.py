"""The dashboard's HTTP limits, security headers and JSON responses."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Any, Final

from kvstore.net.http1 import HttpRequest, HttpResponse, HttpServer

_HEAD_BYTES_MAX: Final = 32 << 10
"""The size limit of a request's head. It fits a 4,096-byte key, which URL encoding may triple."""
_TIMEOUT_S: Final = 20.0
_CONNECTIONS_MAX: Final = 128

_SECURITY_HEADERS: Final = {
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


def json_response(record: Mapping[str, Any], status: HTTPStatus = HTTPStatus.OK) -> HttpResponse:
    """Returns a response with `record` as JSON."""
    body = json.dumps(record, separators=(",", ":")).encode()
    return HttpResponse(status, body, "application/json")


def error_response(status: HTTPStatus, reason: str) -> HttpResponse:
    """Returns an error response with the reason as JSON."""
    return json_response({"problem": reason}, status)


def create_site(handler: Callable[[HttpRequest], Awaitable[HttpResponse]]) -> HttpServer:
    """Returns the dashboard's HTTP server, which passes each request to `handler`."""
    return HttpServer(
        respond=handler,
        error_response=error_response,
        head_bytes_max=_HEAD_BYTES_MAX,
        connections_max=_CONNECTIONS_MAX,
        timeout_s=_TIMEOUT_S,
        headers=_SECURITY_HEADERS,
    )
