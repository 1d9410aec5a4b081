"""Builds responses, and gives each error the status that says whether anything was applied."""

import json
from http import HTTPStatus
from typing import Final

import structlog
from starlette.responses import Response

from kvstore import (
    ConditionFailed,
    InvalidArgument,
    KVStoreError,
    Outcome,
    PermissionDenied,
    ReadOnly,
    Unauthenticated,
)

COMMON_HEADERS: Final = [
    (b"x-content-type-options", b"nosniff"),
    (b"content-security-policy", b"sandbox; default-src 'none'"),
    (b"cross-origin-resource-policy", b"same-origin"),
]
"""Keep browsers from running or embedding values."""
NO_CACHE: Final = (b"cache-control", b"private, no-cache")
"""Keeps caches from serving old values."""
_STATUSES: Final = {
    InvalidArgument: 400,
    Unauthenticated: 401,
    PermissionDenied: 403,
    ReadOnly: 409,
    ConditionFailed: 412,
}
_HEADERS_BY_STATUS: Final = {401: {"www-authenticate": "Bearer"}, 503: {"retry-after": "1"}}
_DETAIL_CHARACTERS_MAX: Final = 1000
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))

_log: Final = structlog.get_logger("kvstore.http")


class Refusal(KVStoreError):
    """An error with an HTTP status for which the client library has no exception."""

    def __init__(self, status: int, detail: str, **headers: str) -> None:
        super().__init__(detail)
        self.status = status
        self.headers = headers


def encode_json(value: object) -> bytes:
    """Returns `value` as one line of JSON, even for a reader that uses `str.splitlines`."""
    text = _ENCODER.encode(value)
    if not text.isascii():
        for line_break in "\x85\u2028\u2029":
            text = text.replace(line_break, f"\\u{ord(line_break):04x}")
    return text.encode(errors="replace")


def problem_response(problem: Exception) -> Response:
    """Returns the response to a request that failed with `problem` (RFC 9457)."""
    status, detail = _status_of(problem), str(problem)[:_DETAIL_CHARACTERS_MAX]
    if status == 500:
        _log.error("a request failed unexpectedly", exc_info=problem)
        detail = f"internal error; see the gateway's log: {type(problem).__name__}"
    fields = {
        "status": status,
        "title": HTTPStatus(status).phrase,
        "detail": detail,
        "outcome": "unknown" if status in (500, 504) else "not applied",
    }
    headers = problem.headers if isinstance(problem, Refusal) else _HEADERS_BY_STATUS.get(status)
    return Response(encode_json(fields) + b"\n", status, headers, "application/problem+json")


def _status_of(problem: Exception) -> int:
    if isinstance(problem, Refusal):
        return problem.status
    if not isinstance(problem, KVStoreError):
        return 500
    if problem.outcome is Outcome.UNKNOWN:
        return 504
    return next((status for kind, status in _STATUSES.items() if isinstance(problem, kind)), 503)
