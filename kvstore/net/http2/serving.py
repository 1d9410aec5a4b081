"""The server's end of an HTTP/2 connection, which runs the handlers of gRPC services.

It works with any gRPC client, not only with kvstore's own.

A malformed header or message fails only its call, because a proxy puts many programs on one
connection and passes on what they send. A malformed frame comes from the proxy itself, and closes
the connection.

While several calls are open, their responses are collected until the event loop's ready callbacks
have run, and share a socket write. A single call is answered at once.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Callable, Mapping
from dataclasses import replace
from http import HTTPStatus
from typing import Final

from kvstore.net.http2 import frames
from kvstore.net.http2 import headers as header_blocks
from kvstore.net.http2.connection import PREFACE
from kvstore.net.http2.frames import ErrorCode
from kvstore.net.http2.handler import Handler
from kvstore.net.http2.headers import HeadersTooLarge
from kvstore.net.http2.known_addresses import identity_checksum
from kvstore.net.http2.requests import RequestRejected, handler_for
from kvstore.net.http2.served_call import ServedCall
from kvstore.net.http2.server_end import ServerConnectionBase
from kvstore.net.http2.stream import Stream
from kvstore.net.status import Code
from kvstore.security.caller import Caller
from kvstore.security.tls_contexts import peer_certificate_names, peer_certificate_validity_s

_STREAMS_MAX: Final = 4096
_HANDSHAKE_TIMEOUT_S: Final = 5.0
"""A client that has not sent its settings within this time is disconnected."""
_STOPPING: Final = "the node is stopping"
_STOP_PING: Final = b"stopping"
_WARNING_S_MAX: Final = 0.25


class ServerConnection(ServerConnectionBase):
    """The server's end of an HTTP/2 connection. It is listed in `connections` while it is open.

    If `refusal` is set, the connection accepts only client-streaming calls, which come from other
    nodes. Any other call fails with `refusal` as its message, and the connection is closed.

    If `methods` is empty as well, kvstore's own clients are refused at once, by a GOAWAY
    frame that follows the SETTINGS frame. Other clients are refused only when they make a
    call, because grpcio would react to such a GOAWAY by reconnecting until its deadline.

    `admit` reserves capacity for a large request, or returns False if there is none.
    `release` frees the capacity when the call ends.

    `identity` names the node and its cluster. Clients get its checksum with the settings.

    `on_activity` is called before each new call, and when the connection closes.
    """

    def __init__(
        self,
        methods: Mapping[str, Handler],
        connections: dict[ServerConnection, None],
        *,
        refusal: str = "",
        identity: str = "",
        admit: Callable[[str, int], bool] = lambda _peer, _size: True,
        release: Callable[[str, int], None] = lambda _peer, _size: None,
        on_activity: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(_STREAMS_MAX, admit, release)
        self.expected_frame_type = PREFACE
        self._on_activity = on_activity
        self._refusal = refusal
        self._identity = identity
        self.waits_for_peer = bool(refusal) and not methods
        self._methods = methods
        self._connections = connections
        self._timeout: asyncio.TimerHandle | None = None
        self._last_stream_id = 0
        self._is_going_away = False
        self._drained: asyncio.Future[None] | None = None
        self._warned: asyncio.Future[None] = self.loop.create_future()
        """Done when the client has seen the first GOAWAY of `stop`, or has disconnected."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Registers the connection in `connections`, starts the handshake timeout and stores the
        peer's address."""
        super().connection_made(transport)
        self._connections[self] = None
        self._timeout = self.loop.call_later(_HANDSHAKE_TIMEOUT_S, self.close_if_idle)
        with contextlib.suppress(AttributeError):  # from uvloop, if the peer has hung up
            if name := transport.get_extra_info("peername"):
                host = name[0].removeprefix("::ffff:")  # IPv4, on a socket that takes both
                self.peer = f"[{host}]:{name[1]}"
        self.caller = Caller(self.peer)

    def _preface(self) -> bytes:
        if not self._identity:
            return b""
        return frames.settings([(frames.Setting.IDENTITY, identity_checksum(self._identity))])

    @property
    def has_methods(self) -> bool:
        """Whether any method is served on this connection."""
        return bool(self._methods)

    def identify(self, session: ssl.SSLObject) -> str:
        """Records the identity in the client's certificate after the TLS handshake. As the `check`
        of EncryptedTransport, it returns an empty string to accept the connection."""
        node, user = peer_certificate_names(session)
        validity_s = None if user is None else peer_certificate_validity_s(session)
        self.caller = replace(
            self.caller, node=node, user=user, is_encrypted=True, certificate_validity_s=validity_s
        )
        return ""

    # --- calls

    def on_settings(self) -> None:
        """Handles the client's SETTINGS frame, which completes the HTTP/2 handshake.

        Normally this cancels the handshake timeout. If the connection refuses all calls and the
        client is kvstore's own, it sends a GOAWAY instead.
        """
        if self._refusal:
            if self.is_peer_direct and not self._methods:
                self.go_away(self._refusal)
        elif self._timeout is not None:
            self._timeout.cancel()

    def is_unopened(self, number: int) -> bool:
        """Returns whether the client has never opened stream `number`."""
        return number > self._last_stream_id or number % 2 == 0

    def last_stream(self) -> int:
        """Returns the number of the last stream that the client has opened."""
        return self._last_stream_id

    def on_new_stream(self, number: int, block: bytes, *, is_last: bool) -> None:
        """Starts the call that the headers in `block` open, or refuses it."""
        self._on_activity()
        try:
            headers: Mapping[str, str] | HeadersTooLarge = self.header_reader.read(block)
        except HeadersTooLarge as problem:
            headers = problem
        if number % 2 == 0:
            raise ValueError(f"a caller opens stream {number}")
        if number <= self._last_stream_id:
            return  # trailers of a call that this end has finished
        self._last_stream_id = number
        # Handlers of calls that were reset may still be ending: they count, too.
        if self._is_going_away or max(len(self.streams), len(self.tasks)) >= _STREAMS_MAX:
            self.outflow.write(frames.reset_stream(number, ErrorCode.REFUSED_STREAM))
            return
        try:
            call = self._call_for(number, headers)
        except RequestRejected as refused:
            response = refused.response({} if isinstance(headers, HeadersTooLarge) else headers)
            reset = b"" if is_last else frames.reset_stream(number, ErrorCode.NO_ERROR)
            self.outflow.write(frames.headers(number, response, is_last=True) + reset)
            if self._refusal:
                self.close_if_idle()
            return
        self.streams[call.number] = call
        call.begin()
        if is_last:
            call.on_end()

    def _call_for(self, number: int, headers: Mapping[str, str] | HeadersTooLarge) -> ServedCall:
        """Returns the call that these headers open, or raises RequestRejected."""
        if isinstance(headers, HeadersTooLarge):
            status = HTTPStatus.REQUEST_HEADER_FIELDS_TOO_LARGE
            raise RequestRejected(Code.RESOURCE_EXHAUSTED, str(headers), status=status)
        if self._refusal and not self._methods:
            raise RequestRejected(Code.UNAVAILABLE, self._refusal)
        handler = handler_for(headers, self._methods)
        if self._refusal and (handler.is_server_streaming or not handler.is_client_streaming):
            raise RequestRejected(Code.UNAVAILABLE, self._refusal)
        try:
            timeout_s = header_blocks.timeout_s(headers)
        except ValueError as problem:
            raise RequestRejected(Code.INTERNAL, str(problem)) from None
        return ServedCall(self, number, handler, timeout_s, headers)

    def remove_stream(self, number: int) -> Stream | None:
        """Drops a stream that has ended and returns it, if any. Wakes `stop` after the
        last stream."""
        if self._paused:
            self._resume(number)
        stream = super().remove_stream(number)
        if self._drained is not None and not self.streams and not self._drained.done():
            self._drained.set_result(None)
        return stream

    def announce_overload(self, delay_ms: int) -> None:
        """Tells the client, if it is kvstore's own, that this node is overloaded."""
        if self.is_peer_direct and not self.is_closed and not self.outflow.is_transport_full:
            self.outflow.write(frames.overload(delay_ms))

    # --- closing

    def go_away(self, reason: str = _STOPPING) -> None:
        """Sends a GOAWAY, and refuses new calls from now on."""
        if not self.is_closed and not self._is_going_away:
            self._is_going_away = True
            self._send_settings()
            self.outflow.write(frames.goaway(self._last_stream_id, ErrorCode.NO_ERROR, reason))

    def close_if_idle(self) -> None:
        """Closes the connection unless it has open streams.

        Called when the client has sent nothing in time, or when the server is refusing the
        connection.
        """
        if not self.streams:
            reason = self._refusal or f"nothing was received for {_HANDSHAKE_TIMEOUT_S:g} s"
            self.go_away(reason)
            self.disconnect(reason)

    async def stop(self, grace_s: float | None) -> None:
        """Closes the connection, after giving the calls in flight up to `grace_s` to finish."""
        if grace_s and not (self.is_peer_direct or self.is_closed or self._is_going_away):
            # A proxy fails the calls that cross the final GOAWAY, so warn it a round trip earlier
            # (RFC 9113, 6.8). kvstore's own clients retry such calls.
            warning = frames.goaway(frames.STREAM_MAX, ErrorCode.NO_ERROR, _STOPPING)
            self._send_settings()
            self.outflow.write(warning + frames.frame(frames.FrameType.PING, 0, 0, _STOP_PING))
            await asyncio.wait((self._warned,), timeout=min(grace_s, _WARNING_S_MAX))
        self.go_away()
        if self.streams and grace_s:
            self._drained = self.loop.create_future()
            await asyncio.wait((self._drained,), timeout=grace_s)
        self.is_stopping = True
        for task in list(self.tasks):
            task.cancel()
        if self.tasks:
            await asyncio.wait(list(self.tasks))
            self.tasks.clear()
        self.disconnect("the node has stopped")

    def _on_ping(self, flags: int, number: int, payload: bytes) -> None:
        super()._on_ping(flags, number, payload)
        if payload == _STOP_PING and not self._warned.done():
            self._warned.set_result(None)

    def on_goaway(self, last: int, reason: str) -> None:
        """Ignores a client's GOAWAY: the client opens no more streams, and its calls in flight
        continue."""

    def on_closed(self, reason: str) -> None:
        """Wakes `stop`, cancels the handshake timeout and removes the connection from
        `connections`."""
        for waiter in (self._warned, self._drained):
            if waiter is not None and not waiter.done():
                waiter.set_result(None)
        if self._timeout is not None:
            self._timeout.cancel()
        self._connections.pop(self, None)
        self.loop.call_soon(self._on_activity)  # the node's own work may have closed the connection
