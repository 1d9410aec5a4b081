"""The dashboard's HTTP limits, security headers and responses."""

import json
import re
from collections.abc import Awaitable, Callable, Mapping
from html import escape
from http import HTTPStatus
from typing import Any, Final

from kvstore.net.http1 import HttpRequest, HttpResponse, HttpServer

HTML_TYPE: Final = "text/html; charset=utf-8"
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


def for_people(response: HttpResponse) -> HttpResponse:
    """Turns a result of `error_response` into a page, and returns any other response unchanged."""
    if response.status < HTTPStatus.BAD_REQUEST:
        return response
    reason = json.loads(response.body)["problem"]
    text = re.sub(r"`([^`]+)`", r"<code>\1</code>", escape(f"{reason[0].upper()}{reason[1:]}."))
    page = (
        '<!doctype html><html lang="en"><meta name="color-scheme" content="light dark">'
        '<meta name="viewport" content="width=device-width"><title>kvstore</title>'
        f"<main><h1>The dashboard cannot show this page</h1><p>{text}</p></main>"
    )
    return HttpResponse(response.status, page.encode(), HTML_TYPE)


def forward_to(path: str) -> HttpResponse:
    """Returns a page that leads to `path`, at the host and the port that the browser has used."""
    page = f'<!doctype html><meta http-equiv="refresh" content="0; url={path}">'
    return HttpResponse(HTTPStatus.OK, page.encode(), HTML_TYPE)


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
