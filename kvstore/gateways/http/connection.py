"""Adds to uvicorn's HTTP/1 connection the limits for which uvicorn relies on a proxy.

Uvicorn's own connection limits neither headers, pipelining nor slow clients, and drops the body of
a request with `Upgrade: h2c`. The gateway also matches routes itself, because Starlette's router
decodes paths as text.
"""

import asyncio
from http import HTTPStatus
from typing import Final

import httptools
from starlette.types import Message, Receive, Scope, Send
from uvicorn import Config
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol
from uvicorn.server import ServerState

from kvstore.gateways.http import limits
from kvstore.gateways.http.app import OVER_LIMIT
from kvstore.gateways.http.responses import Refusal, problem_response
from kvstore.gateways.http.watch import WATCH_PATH
from kvstore.tcp_options import limit_socket_queue

_SLICE_BYTES: Final = 8 << 10
"""The parser gets this much at a time, because it has no limit of its own on headers."""
_WITH_BODY: Final = (b"PUT", b"POST")
_FRAMING: Final = frozenset((b"content-length", b"transfer-encoding"))
_HEAD_TOO_LARGE: Final = (
    f"a request may have {limits.HEADERS_MAX} headers, and {limits.HEAD_BYTES_MAX} bytes of URL"
    " and headers"
)


class _Pipelined(Exception):
    """Stops the parser at a request that was sent before the previous response."""


class Connection(HttpToolsProtocol):
    """A connection that serves one request at a time, and knows how long its client has stalled."""

    def __init__(self, config: Config, state: ServerState, connections_max: int) -> None:
        super().__init__(config, state, app_state={})
        self.url = b""
        self._connections_max = connections_max
        self._stalled_s = 0.0
        self._silent_s = 0.0
        """How long the client has sent nothing at all."""
        self._is_receiving = True
        self._is_in_body = False
        self._ignores_input = False
        self._head_bytes = 0
        """The bytes received since the last part of a body. Trailers count too."""
        self._body_bytes = 0

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        """Keeps the send buffers small, so that they show whether the client is reading."""
        super().connection_made(transport)
        if len(self.connections) > self._connections_max:
            self.app_state[OVER_LIMIT] = True
        transport.set_write_buffer_limits(limits.SMALL_BYTES)
        limit_socket_queue(transport, limits.PIECE_BYTES)

    def data_received(self, data: bytes | memoryview) -> None:
        """Parses `data`, and refuses a malformed or oversized request."""
        self._unset_keepalive_if_required()
        self._silent_s = 0.0
        for start in range(0, len(data), _SLICE_BYTES):
            if not self._ignores_input:
                self._parse(data[start : start + _SLICE_BYTES])

    def _parse(self, data: bytes | memoryview) -> None:
        self._head_bytes += len(data)
        try:
            self.parser.feed_data(data)
            self._check_head()
        except httptools.HttpParserUpgrade as upgrade:
            self._parse_without_upgrade(data[upgrade.args[0] :])
        except (httptools.HttpParserError, Refusal) as problem:
            cause = problem.__context__ or problem  # the parser wraps the errors of callbacks
            if isinstance(cause, Refusal):
                self._refuse(cause)
            elif not isinstance(cause, _Pipelined):
                advice = "use HTTP/1.1, and percent-encode the URL"
                self._refuse(Refusal(400, f"malformed request ({cause}): {advice}"))

    def _parse_without_upgrade(self, rest: bytes | memoryview) -> None:
        """Parses a request again without its Upgrade header, which makes the parser skip the body.

        Java's HttpClient and `curl --http2` send that header.
        """
        headers = [b"%b: %b" % header for header in self.headers if header[0] != b"upgrade"]
        if len(headers) == len(self.headers):
            self._refuse(Refusal(400, "the gateway is not a proxy: use HTTP/1.1 without CONNECT"))
            return
        version = self.parser.get_http_version().encode()
        line = b"%b %b HTTP/%b" % (self.parser.get_method(), self.url, version)
        self.parser, self._head_bytes = httptools.HttpRequestParser(self), 0
        self._parse(b"\r\n".join((line, *headers, b"", rest)))

    def _check_head(self) -> None:
        if self._head_bytes > limits.HEAD_BYTES_MAX:
            is_url = not self._is_in_body and 2 * len(self.url) > self._head_bytes
            raise Refusal(414 if is_url else 431, _HEAD_TOO_LARGE)
        if len(self.headers or ()) > limits.HEADERS_MAX:
            raise Refusal(431, _HEAD_TOO_LARGE)

    def on_message_begin(self) -> None:
        """Begins a request. After a pipelined one, the client must connect again (RFC 9112)."""
        if self._is_serving:
            self._end_after_response()
            raise _Pipelined
        super().on_message_begin()
        self._is_receiving, self._is_in_body, self._stalled_s = True, False, 0.0

    def on_header(self, name: bytes, value: bytes) -> None:
        """Takes a header. Ignores a trailer, unless that would drop the condition of a write."""
        if not self._is_in_body:
            super().on_header(name, value)
        elif name.lower().startswith(b"if-"):
            raise Refusal(400, "a condition cannot be a trailer: send it as a header")

    def on_headers_complete(self) -> None:
        """Starts to serve the request."""
        self._check_head()
        self._check_is_unambiguous()
        if not self.parser.should_upgrade():
            if self.parser.get_http_version() == "1.0":
                self.app, self.expect_100_continue = self._serve_without_chunks, False
                self.headers[:] = [each for each in self.headers if each[0] != b"expect"]
            super().on_headers_complete()
            self._is_in_body, self._head_bytes = True, 0
            if OVER_LIMIT in self.app_state:
                self.cycle.keep_alive = False

    def _check_is_unambiguous(self) -> None:
        if b"#" in self.url:  # the parser would drop the rest
            raise Refusal(400, "the URL has a fragment: write # as %23")
        names = [name for name, _ in self.headers]
        is_old = self.parser.get_http_version() != "1.1"
        if names.count(b"host") > 1:
            raise Refusal(400, "the request has several Host headers: send one")
        if not is_old and b"host" not in names:
            raise Refusal(400, "the request has no Host header: send one")
        if is_old and self.parser.get_method() in _WITH_BODY and _FRAMING.isdisjoint(names):
            raise Refusal(400, "the body has no length: send Content-Length, or use HTTP/1.1")

    async def _serve_without_chunks(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves HTTP/1.0, in which the end of the connection ends a stream."""

        async def send_as_is(message: Message) -> None:
            self.cycle.expected_content_length = len(message.get("body", b""))
            await send(message)

        self.app, self.cycle.chunked_encoding = self.config.loaded_app, False
        await self.app(scope, receive, send_as_is)

    def on_body(self, body: bytes) -> None:
        """Takes a part of the body. The rest of a refused request does not count as progress."""
        super().on_body(body)
        self._head_bytes = 0
        self._body_bytes += len(body)
        if self._body_bytes >= limits.SMALL_BYTES and self._is_serving:
            self._body_bytes, self._stalled_s = 0, 0.0

    def on_message_complete(self) -> None:
        """Ends the request."""
        if not self.parser.should_upgrade():
            super().on_message_complete()
            self._is_receiving, self._head_bytes, self._stalled_s = False, 0, 0.0

    def eof_received(self) -> bool:  # type: ignore[override]
        """Returns whether to still respond to a client that has closed its half, as `nc` does."""
        if not self._is_serving or self._is_receiving or self.scheme == "https":
            return False
        self._end_after_response()
        return self.scope["raw_path"] != WATCH_PATH

    def resume_writing(self) -> None:
        """Records that the client has read a part of the response."""
        super().resume_writing()
        self._stalled_s = 0.0

    def drop_if_stalled(self, passed_s: float, *, hurry_uploads: bool, hurry_others: bool) -> bool:
        """Counts `passed_s` against a client for which the gateway is waiting. Closes the
        connection at its timeout, and returns whether that has cut a request short.

        The flags add the short timeout, for uploads and for connections without a running request.
        """
        is_idle = not (self._is_receiving or self._is_serving)
        self._stalled_s += passed_s
        self._silent_s += passed_s
        if self.flow.write_paused or self._has_unsent_end:
            is_late = self._stalled_s > limits.READER_TIMEOUT_S
        elif not self._is_serving:
            timeout_s = limits.IDLE_TIMEOUT_S if is_idle else limits.SENDER_TIMEOUT_S
            is_late = self._stalled_s > (limits.CONTENDED_TIMEOUT_S if hurry_others else timeout_s)
        elif self._is_receiving and not self._is_holding_back:
            is_silent = hurry_uploads and self._silent_s > limits.CONTENDED_TIMEOUT_S
            is_late = is_silent or self._stalled_s > limits.SENDER_TIMEOUT_S
        else:
            self._stalled_s, self._silent_s, is_late = 0.0, 0.0, False
        if not is_late:
            return False
        if self._is_receiving and self._is_serving:
            self._refuse(Refusal(408, "the body arrives too slowly: send the request again"))
        self.abort()
        return not is_idle

    def retire(self, within: float = limits.CONTENDED_TIMEOUT_S) -> None:
        """Makes the next response the last one. An idle or unused connection stays open for a
        moment, because a request may be on its way."""
        super().retire(within)
        if not self._is_serving:
            self._stalled_s = 0.0

    def abort(self) -> None:
        """Closes the connection at once."""
        if self._is_serving:
            self.cycle.disconnected = True
        self.transport.abort()

    @property
    def _is_serving(self) -> bool:
        return bool(self.cycle) and not self.cycle.response_complete

    @property
    def _has_unsent_end(self) -> bool:
        """Whether the client has yet to read the end of a finished response."""
        return not self._is_serving and self.transport.get_write_buffer_size() > 0

    @property
    def _is_holding_back(self) -> bool:
        """Whether the gateway keeps the client from sending its body."""
        return self.flow.read_paused or (self._is_serving and self.cycle.waiting_for_100_continue)

    def _end_after_response(self) -> None:
        self._ignores_input, self._is_receiving, self.cycle.keep_alive = True, False, False

    def _refuse(self, refusal: Refusal) -> None:
        """Responds with `refusal` and closes the connection, unless a request is being applied."""
        if self._is_serving:
            if not (self.cycle.more_body and self.cycle.scope["method"] in ("PUT", "POST")):
                self._end_after_response()
                return
            self.cycle.disconnected = True
        self._ignores_input = True
        if self.transport.is_closing():
            return
        response, status = problem_response(refusal), HTTPStatus(refusal.status)
        lines = [f"HTTP/1.1 {status.value} {status.phrase}".encode(), b"connection: close"]
        lines += map(b": ".join, self.server_state.default_headers + response.raw_headers)
        is_head = self.url and self.parser.get_method() == b"HEAD"
        self.transport.write(b"\r\n".join((*lines, b"", b"" if is_head else response.body)))
        self.transport.close()
