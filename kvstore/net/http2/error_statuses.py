"""Derives a gRPC status for a call that no node answered, but a proxy or a stream reset ended.

Each status says whether a node may have read the request. If no node can have read it, the
status has the same trailers as a refusal by a node, so that a write can safely be retried.
"""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Final

from kvstore.errors import Outcome
from kvstore.net.http2.frames import ErrorCode
from kvstore.net.status import NO_TRAILERS, OUTCOME_KEY, Code

CallStatus = tuple[Code, str, Mapping[str, str]]
"""The final status of a call: its code, its message and the trailers."""

NOT_READ_TRAILERS: Final[Mapping[str, str]] = {OUTCOME_KEY: Outcome.DEFINITE.value}
"""The trailers of a call whose request no handler has seen."""
IN_DOUBT_TRAILERS: Final[Mapping[str, str]] = {OUTCOME_KEY: Outcome.UNKNOWN.value}

# https://github.com/grpc/grpc/blob/master/doc/http-grpc-status-mapping.md; UNKNOWN for others.
_HTTP_CODES: Final = {
    400: Code.INTERNAL,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED,
    429: Code.UNAVAILABLE,
    502: Code.UNAVAILABLE,
    503: Code.UNAVAILABLE,
    504: Code.UNAVAILABLE,
}
_NOT_FORWARDED: Final = frozenset((411, 413, 414, 415, 417, 431))
"""These codes reject the size or form of a request, so the proxy has not forwarded all of it. Any
other may follow a lost response: nginx sends 302, 403 or 404, depending on its error page."""
_RESET_CODES: Final = {
    ErrorCode.REFUSED_STREAM: Code.UNAVAILABLE,
    ErrorCode.CANCEL: Code.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Code.RESOURCE_EXHAUSTED,
}


def is_interim(headers: Mapping[str, str]) -> bool:
    """Returns whether this is an interim 1xx response, before the final one (RFC 9110, 15.2)."""
    return headers.get(":status", "").startswith("1")


def non_grpc_status(headers: Mapping[str, str]) -> CallStatus | None:
    """Maps the headers of a non-gRPC response, such as a proxy's error page, to a gRPC status.
    Returns None for a gRPC response."""
    http_status, kind = headers.get(":status", ""), headers.get("content-type", "application/grpc")
    if http_status == "200" and kind.startswith("application/grpc"):
        return None
    number = int(http_status) if len(http_status) == 3 and http_status.isdecimal() else 0
    known = http_status != "200" and number in set(HTTPStatus)
    phrase = HTTPStatus(number).phrase if known else kind
    server = headers.get("server", "a proxy or web server")
    reason = (
        f"HTTP status {http_status or 'missing'} ({phrase}), from {server}: no node has answered"
    )
    trailers = NOT_READ_TRAILERS if number in _NOT_FORWARDED else IN_DOUBT_TRAILERS
    return _HTTP_CODES.get(number, Code.UNKNOWN), reason, trailers


def refusal_trailers(*, is_from_node: bool) -> Mapping[str, str]:
    """Returns the trailers of a call that the peer has refused by REFUSED_STREAM or GOAWAY.

    Both promise that the request was not processed (RFC 9113, 8.7), but only a node is believed:
    HAProxy also refuses a stream when it loses the node that has the request.
    """
    return NOT_READ_TRAILERS if is_from_node else IN_DOUBT_TRAILERS


def retry_trailers(headers: Mapping[str, str]) -> Mapping[str, str]:
    """Returns the trailers that override a failure's outcome if the request `headers` mark a gRPC
    library's retry, whose earlier attempt may have been applied."""
    return IN_DOUBT_TRAILERS if "grpc-previous-rpc-attempts" in headers else NO_TRAILERS


def reset_status(code: int, *, is_from_node: bool) -> CallStatus:
    """Returns the status of a call whose stream was reset with `code` (RFC 9113, 7)."""
    status = _RESET_CODES.get(code, Code.INTERNAL)  # type: ignore[call-overload]
    is_refused = code == ErrorCode.REFUSED_STREAM
    trailers = refusal_trailers(is_from_node=is_from_node) if is_refused else NO_TRAILERS
    return status, f"the peer reset the stream, with code {code}", trailers
