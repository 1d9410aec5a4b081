"""The dashboard's HTTP limits, security headers and JSON responses."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Any, Final

from kvstore.net.http1 import HttpRequest, Response, Site

_HEAD_BYTES_MAX: Final = 32 << 10
"""The size limit of a request's head. It fits a 4,096-byte key, which URL encoding may triple."""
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


def json_response(record: Mapping[str, Any], status: HTTPStatus = HTTPStatus.OK) -> Response:
    """Returns a response with `record` as JSON."""
    body = json.dumps(record, separators=(",", ":")).encode()
    return Response(status, body, "application/json")


def refusal(status: HTTPStatus, why: str) -> Response:
    """Returns an error response with the reason as JSON."""
    return json_response({"problem": why}, status)


def site_of(answer: Callable[[HttpRequest], Awaitable[Response]]) -> Site:
    """Returns the dashboard's HTTP server, which passes each request to `handler`."""
    return Site(
        answer=answer,
        refusal=refusal,
        head_bytes_max=_HEAD_BYTES_MAX,
        connections_max=_CONNECTIONS_MAX,
        timeout_s=_TIMEOUT_S,
        headers=_SAFETY,
    )
