"""Decides from its headers whether a request is a gRPC call that this node serves."""

from collections.abc import Mapping
from http import HTTPStatus

from kvstore.net.http2.error_statuses import NOT_READ_TRAILERS, retry_trailers
from kvstore.net.http2.handler import Handler
from kvstore.net.http2.headers import error_response, is_grpc
from kvstore.net.status import NO_TRAILERS, NODE_KEY, OTHER_NODE, REASON_KEY, Code


class RequestRejected(Exception):
    """Refuses a request before any handler sees it."""

    def __init__(
        self,
        code: Code,
        reason: str,
        more: Mapping[str, str] = NO_TRAILERS,
        status: HTTPStatus = HTTPStatus.OK,
    ) -> None:
        super().__init__(reason)
        self._code, self._reason, self._more, self._status = code, reason, more, status

    def response(self, headers: Mapping[str, str]) -> bytes:
        """Returns the header block that answers the request with `headers`."""
        trailers = {**NOT_READ_TRAILERS, **self._more, **retry_trailers(headers)}
        return error_response(self._code, self._reason, trailers.items(), self._status)


def handler_for(headers: Mapping[str, str], methods: Mapping[str, Handler]) -> Handler:
    """Returns the handler for a request with these headers, or raises RequestRejected.

    A request that is not gRPC gets an HTTP error, because its sender would take 200 for success.
    """
    content_type = headers.get("content-type", "")
    if content_type != "application/grpc" and not is_grpc(content_type):
        reason = f"this port serves gRPC, and the content type is {content_type!r}"
        raise RequestRejected(Code.INTERNAL, reason, status=HTTPStatus.UNSUPPORTED_MEDIA_TYPE)
    if headers.get(":method") != "POST":
        reason = f"gRPC calls use POST, not {headers.get(':method', '')!r}"
        raise RequestRejected(
            Code.INTERNAL, reason, {"allow": "POST"}, HTTPStatus.METHOD_NOT_ALLOWED
        )
    path = headers.get(":path", "")
    handler = methods.get(path)
    if handler is None:
        raise RequestRejected(Code.UNIMPLEMENTED, f"there is no method {path} here")
    node_id = headers.get(NODE_KEY)
    if node_id and handler.node_id and node_id != handler.node_id:
        reason = f"the call is for node {node_id}, and has reached another node"
        raise RequestRejected(Code.UNAVAILABLE, reason, {REASON_KEY: OTHER_NODE})
    return handler
