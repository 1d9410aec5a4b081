"""The client's end of a connection: unary calls, and streaming calls in either direction."""

import asyncio
from collections.abc import Callable, Mapping
from math import inf
from typing import Any, Final, cast

from kvstore.net.http2 import frames
from kvstore.net.http2.connection import Connection
from kvstore.net.http2.error_statuses import (
    NOT_READ_TRAILERS,
    CallStatus,
    is_interim,
    non_grpc_status,
    refusal_trailers,
    reset_status,
)
from kvstore.net.http2.frames import ErrorCode
from kvstore.net.http2.headers import Headers, HeadersTooLarge, decode, details_of, request_block
from kvstore.net.http2.keep_alive import PeerDelay
from kvstore.net.http2.stream import Stream
from kvstore.net.status import NO_TRAILERS, CallFailed, Code

_CODES: Final = {str(int(code)): code for code in Code}
_TIMEOUT_BITS: Final = 7
_UNREAD_BYTES_MAX: Final = 4 << 20
"""The most response bytes that may wait for the reader of one call."""
RESPONSE_SILENCE_S: Final = 5.0
"""A response that has begun outlasts its call's timeout, until no part arrives for this long."""
_SWEPT_S_MAX: Final = 0.01
"""Overdue calls time out together if their deadlines are at most this far apart."""
_STRICT_PINGS_MAX: Final = 2
_STRICT_PING_S: Final = 20.0
_STRICT_PEERS_MAX: Final = 1024
_strict_peers: Final[set[str]] = set()
"""The authorities that have ended a connection of this process with "too_many_pings"."""


def status_in(trailers: Mapping[str, str]) -> CallStatus:
    """Returns the status in the trailers of a call."""
    code = _CODES.get(trailers.get("grpc-status", ""), Code.UNKNOWN)
    return code, details_of(trailers), trailers


class CallStream(Stream):
    """The base class of all client calls. A call ends exactly once, with a status."""

    __slots__ = (
        "_connection",
        "_has_headers",
        "_is_arriving",
        "_response",
        "_status",
        "on_progress",
    )

    def __init__(self, connection: ClientConnection, number: int) -> None:
        super().__init__(number, connection.outflow.stream_window)
        self._connection = connection
        self._response: bytes | None = None
        self._has_headers = False
        self._status: CallStatus | None = None
        self._is_arriving = False
        self.on_progress: Callable[[], None] | None = None
        """Called while a large request or response moves, or waits behind another that does."""

    def on_bytes(self) -> None:
        """Reports a part of a large response, as progress of all responses that have begun."""
        for stream in self._connection.streams.values():
            call = cast("CallStream", stream)
            if call._has_headers:
                call._is_arriving = True
                if call.on_progress is not None:
                    call.on_progress()

    def on_slice_sent(self) -> None:
        """Reports a part of a large request, as progress of all requests that wait to be sent."""
        if self.on_progress is not None:
            for stream in self._connection.outflow.blocked_streams():
                on_progress = cast("CallStream", stream).on_progress
                if on_progress is not None:
                    on_progress()

    def on_headers(self, block: bytes, *, is_last: bool) -> None:
        """Reads the status from the response's headers or trailers, which may be a proxy's."""
        try:
            headers = decode(block)
        except HeadersTooLarge as problem:
            self.on_message_error(CallFailed(Code.INTERNAL, str(problem)))
            return
        grpc_status = headers.get("grpc-status")
        if not self._has_headers:
            if not is_last and is_interim(headers):
                return
            self._has_headers = True
            http_error = None if grpc_status is not None else non_grpc_status(headers)
            if http_error is not None:
                self._status = http_error
                if not is_last:
                    # The body is an error page, which would be misread as a message.
                    self._connection.reset(self, ErrorCode.CANCEL)
                    self.end(http_error)
                    return
        if grpc_status is not None:
            self._status = status_in(headers)
        if is_last:
            self.on_end()

    def on_message(self, message: bytes) -> None:
        """Stores the response. Raises CallFailed if there is a second one."""
        if self._response is not None:
            raise CallFailed(Code.INTERNAL, "a unary call received a second response")
        self._response = message

    def on_end(self) -> None:
        """Ends the call with the status received, and resets the stream if it is still sending."""
        self._connection.remove_stream(self.number)
        if self.unsent or not self.is_sending_done:
            self._connection.outflow.write(frames.reset_stream(self.number, ErrorCode.CANCEL))
        status = self._status
        if status is None:
            status = (Code.UNKNOWN, "the peer ended the call without a status", {})
        self.end(status)

    def on_message_error(self, problem: CallFailed) -> None:
        """Resets the stream, and ends the call with `problem`."""
        self._connection.reset(self, ErrorCode.CANCEL)
        self.end((problem.code, problem.details, NO_TRAILERS))

    def on_reset(self, code: int) -> None:
        """Ends the call with the status that corresponds to the reset `code`."""
        self.end(reset_status(code, is_from_node=self._connection.is_peer_direct))

    def on_lost(self, reason: str) -> None:
        """Ends the call as UNAVAILABLE because the connection was lost. The peer may have read the
        request."""
        self.end((Code.UNAVAILABLE, reason, NO_TRAILERS))

    def cancel(self) -> None:
        """Resets the stream without notifying the call's owner."""
        self._connection.reset(self, ErrorCode.CANCEL)

    def end(self, status: CallStatus) -> None:
        """Reports the final status to the call's owner. Subclasses implement this."""


class UnaryCall(CallStream):
    """A call with one request and one response. `future` gets the response or a CallFailed."""

    __slots__ = ("_decode", "deadline_s", "future")

    def __init__(
        self,
        connection: ClientConnection,
        number: int,
        timeout_s: float | None,
        decode: Callable[[bytes], Any],
        on_progress: Callable[[], None] | None,
    ) -> None:
        super().__init__(connection, number)
        self._decode = decode
        self.on_progress = on_progress
        self.future: asyncio.Future[Any] = connection.loop.create_future()
        self.future.add_done_callback(self._on_cancelled)
        self.deadline_s = inf if timeout_s is None else connection.loop.time() + timeout_s

    def end(self, status: CallStatus) -> None:
        """Resolves `future` with the decoded response, or with CallFailed."""
        future = self.future
        if future.done():
            return
        future.remove_done_callback(self._on_cancelled)
        code, details, headers = status
        if code is Code.OK:
            if self._response is None:
                future.set_exception(CallFailed(Code.INTERNAL, "the response is missing"))
                return
            try:
                future.set_result(self._decode(self._response))
            except Exception as problem:  # whatever a deserializer raises
                future.set_exception(CallFailed(Code.INTERNAL, f"unreadable: {problem}"))
        else:
            future.set_exception(CallFailed(code, details, headers))

    def _on_cancelled(self, _future: asyncio.Future[Any]) -> None:
        self.cancel()

    def expire(self, now_s: float) -> float:
        """Times the call out if it is overdue. Returns its deadline, or infinity if it ended."""
        if now_s < self.deadline_s:
            return self.deadline_s
        if self._is_arriving:
            self._is_arriving = False
            self.deadline_s = self._connection.loop.time() + RESPONSE_SILENCE_S
            return self.deadline_s
        self.cancel()
        self.end((Code.DEADLINE_EXCEEDED, "Deadline Exceeded", NO_TRAILERS))
        return inf


class ReadStream[R](CallStream):
    """A server-streaming call. It needs a connection of its own, because reading from the peer
    pauses while too many messages wait for the reader."""

    __slots__ = ("_decode", "_inbox", "_unread_bytes")

    def __init__(
        self, connection: ClientConnection, number: int, decode: Callable[[bytes], R]
    ) -> None:
        super().__init__(connection, number)
        self._decode = decode
        self._inbox: asyncio.Queue[bytes | CallStatus] = asyncio.Queue()
        self._unread_bytes = 0

    async def read(self) -> R | None:
        """Returns the next message, or None after the last one. Raises CallFailed."""
        item = await self._inbox.get()
        if isinstance(item, bytes):
            self._add_unread(-len(item))
            return self._decode(item)
        self.end(item)  # put the status back for later reads
        code, details, headers = item
        if code is Code.OK:
            return None
        raise CallFailed(code, details, headers)

    def on_message(self, message: bytes) -> None:
        """Queues a message for `read`, and pauses the connection if too many are unread."""
        self._add_unread(len(message))
        self._inbox.put_nowait(message)

    def end(self, status: CallStatus) -> None:
        """Queues the final status, which `read` reports after the remaining messages."""
        self._inbox.put_nowait(status)

    def _add_unread(self, more_bytes: int) -> None:
        self._unread_bytes += more_bytes
        self._connection.pause(is_paused=self._unread_bytes > _UNREAD_BYTES_MAX)


class MessageStream(CallStream):
    """A client-streaming call. `on_closed` is called with its final status code and message."""

    __slots__ = ("_on_closed", "is_closed")

    def __init__(
        self, connection: ClientConnection, number: int, on_closed: Callable[[Code, str], None]
    ) -> None:
        super().__init__(connection, number)
        self._on_closed = on_closed
        self.is_closed = False

    def write(self, message: bytes) -> None:
        """Sends a message. Does nothing once the call has ended."""
        if not self.is_closed:
            self._connection.outflow.send(self, message)

    def cancel(self) -> None:
        """Resets the stream without calling `on_closed`."""
        self.is_closed = True
        super().cancel()

    def end(self, status: CallStatus) -> None:
        """Calls `on_closed` with the final status, at most once."""
        if not self.is_closed:
            self.is_closed = True
            code, details, _headers = status
            self._on_closed(code, details)


class DuplexStream(MessageStream):
    """A call that streams in both directions. `on_response` is called with each message."""

    __slots__ = ("_on_response",)

    def __init__(
        self,
        connection: ClientConnection,
        number: int,
        on_response: Callable[[bytes], None],
        on_closed: Callable[[Code, str], None],
    ) -> None:
        super().__init__(connection, number, on_closed)
        self._on_response = on_response

    def on_message(self, message: bytes) -> None:
        """Passes a response on."""
        self._on_response(message)


class ClientConnection(Connection):
    """The client's end of an HTTP/2 connection, which starts gRPC calls. The future `opened`
    completes when the server's SETTINGS arrive."""

    def __init__(self, authority: str, *, scheme: str = "http") -> None:
        super().__init__()
        self.opened: asyncio.Future[None] = self.loop.create_future()
        self._authority = authority
        self._scheme = scheme
        self._next_stream_id = 1
        self._is_going_away = False
        self.goaway_reason = ""
        """The reason in the peer's GOAWAY, if one has arrived."""
        self.peer_identity = 0
        """The node's `Setting.IDENTITY`; 0 if it has announced none."""
        self.is_retired = False
        """Whether another connection has replaced this one. A retired connection closes after its
        last call."""
        self.peer_delay = PeerDelay()
        self._on_frame[frames.FrameType.OVERLOAD] = self._on_overload
        self._is_paused = False
        self._pings = self._pinged_at_bytes = 0
        self._last_ping_s = 0.0
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._next_deadline_s = inf
        """When the one timer of all unary calls fires. A call that ends leaves the timer set."""

    def _preface(self) -> bytes:
        return frames.PREFACE

    @property
    def is_open(self) -> bool:
        """Whether the connection can carry a new call: it is established, is not closing, and has a
        stream to spare."""
        if self.is_closed or self._is_going_away or not self.opened.done():
            return False
        limit = self.peer_streams_max
        return self._next_stream_id <= frames.STREAM_MAX and (
            limit is None or len(self.streams) < limit
        )

    def unary(
        self,
        method: str,
        request: bytes,
        timeout_s: float | None,
        decode: Callable[[bytes], Any],
        headers: Headers = (),
        on_progress: Callable[[], None] | None = None,
    ) -> asyncio.Future[Any]:
        """Starts a unary call with extra `headers`. Cancelling the future cancels the call.

        `timeout_s` limits the wait for the beginning of the response. `on_progress` is called for
        each part of a request or response that does not move at once.
        """
        if not self.is_open:
            future: asyncio.Future[Any] = self.loop.create_future()
            closed = CallFailed(Code.UNAVAILABLE, "the connection is closed", NOT_READ_TRAILERS)
            future.set_exception(closed)
            return future
        call = UnaryCall(self, self._allocate_stream_id(), timeout_s, decode, on_progress)
        self.streams[call.number] = call
        if call.deadline_s < self._next_deadline_s:
            self._set_deadline_timer(call.deadline_s)
        headers_frame = self._headers_frame(call, method, timeout_s, headers)
        self.outflow.send(call, request, is_last=True, before=headers_frame)
        return call.future

    def _set_deadline_timer(self, when_s: float) -> None:
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        self._next_deadline_s = when_s
        self._deadline_timer = self.loop.call_at(when_s, self._expire) if when_s < inf else None

    def _expire(self) -> None:
        """Times out the overdue unary calls, and sets the timer for the others."""
        # A timer may fire slightly early. If a callback has just blocked the event loop instead,
        # calls with later deadlines wait for the next turn, which first reads their responses.
        due_s = self._next_deadline_s
        now_s = min(max(self.loop.time(), due_s), due_s + _SWEPT_S_MAX)
        calls = [each for each in self.streams.values() if isinstance(each, UnaryCall)]
        self._set_deadline_timer(min([call.expire(now_s) for call in calls], default=inf))

    def read_stream[R](
        self,
        method: str,
        request: bytes,
        decode: Callable[[bytes], R],
        headers: Headers = (),
    ) -> ReadStream[R]:
        """Starts a server-streaming call. Raises CallFailed if the connection is closed."""
        if self.is_closed:
            raise CallFailed(Code.UNAVAILABLE, "the connection is closed", NOT_READ_TRAILERS)
        call = ReadStream(self, self._allocate_stream_id(), decode)
        self.streams[call.number] = call
        headers_frame = self._headers_frame(call, method, None, headers)
        self.outflow.send(call, request, is_last=True, before=headers_frame)
        return call

    def open_stream(self, method: str, on_closed: Callable[[Code, str], None]) -> MessageStream:
        """Starts a client-streaming call. The connection must be open."""
        call = MessageStream(self, self._allocate_stream_id(), on_closed)
        self.streams[call.number] = call
        self.outflow.write(self._headers_frame(call, method, None))
        return call

    def open_duplex(
        self,
        method: str,
        headers: Headers,
        on_response: Callable[[bytes], None],
        on_closed: Callable[[Code, str], None],
    ) -> DuplexStream:
        """Starts a call that streams in both directions. The connection must be open."""
        call = DuplexStream(self, self._allocate_stream_id(), on_response, on_closed)
        self.streams[call.number] = call
        self.outflow.write(self._headers_frame(call, method, None, headers))
        return call

    def pause(self, *, is_paused: bool) -> None:
        """Pauses or resumes reading from the peer."""
        if is_paused != self._is_paused and not self.is_closed:
            self._is_paused = is_paused
            if is_paused:
                self.transport.pause_reading()
            else:
                self.transport.resume_reading()

    def is_reading_paused(self) -> bool:
        """Returns whether reading is paused, so that a reply to a ping would not be seen."""
        return self._is_paused

    def may_ping(self) -> bool:
        """Returns whether a ping may be sent now, and counts that ping.

        gRPC's library tolerates only a few pings between two responses. A peer that has complained
        gets no more, unless it is silent for so long that a new connection is the smaller risk.
        """
        if self._authority not in _strict_peers:
            return True
        if self._pinged_at_bytes != self._received_bytes:
            self._pings, self._pinged_at_bytes = 0, self._received_bytes
        now_s = self.loop.time()
        if self._pings >= _STRICT_PINGS_MAX and now_s - self._last_ping_s < _STRICT_PING_S:
            return False
        self._pings, self._last_ping_s = self._pings + 1, now_s
        return True

    def cancel_all(self) -> None:
        """Ends all calls in flight. Their callers get CallFailed, not CancelledError."""
        for stream in list(self.streams.values()):
            call = cast("CallStream", stream)
            call.cancel()
            call.end((Code.CANCELLED, "the client closed the connection", NO_TRAILERS))

    def _headers_frame(
        self, call: CallStream, method: str, timeout_s: float | None, headers: Headers = ()
    ) -> bytes:
        timeout_ms = (
            None if timeout_s is None else _round_down_timeout(max(1, round(timeout_s * 1000)))
        )
        block = request_block(method, self._authority, timeout_ms, headers, self._scheme)
        return frames.headers(call.number, block)

    def _allocate_stream_id(self) -> int:
        number, self._next_stream_id = self._next_stream_id, self._next_stream_id + 2
        return number

    def is_unopened(self, number: int) -> bool:
        """Returns whether this end has never opened stream `number`."""
        return number >= self._next_stream_id or number % 2 == 0

    def is_drained(self) -> bool:
        """Returns whether another connection has replaced this one, and its last call has ended."""
        return self.is_retired and not self.streams

    def on_new_stream(self, number: int, block: bytes, *, is_last: bool) -> None:
        """Ignores late headers of a finished call. Raises ValueError for an unopened stream."""
        if not number or self.is_unopened(number):
            raise ValueError(f"headers on stream {number}, which is not open")

    def _on_settings(self, flags: int, number: int, payload: bytes) -> None:
        super()._on_settings(flags, number, payload)
        values = dict(frames.read_settings(payload))
        self.peer_identity = values.get(frames.Setting.IDENTITY, self.peer_identity)

    def _acknowledge_settings(self) -> None:
        self.outflow.defer(frames.SETTINGS_ACK)  # the first request usually follows at once

    def on_settings(self) -> None:
        """Marks the connection as established (`opened`), since the server's SETTINGS have
        arrived."""
        if not self.opened.done():
            self.opened.set_result(None)

    def _on_overload(self, _flags: int, _number: int, payload: bytes) -> None:
        if self.is_peer_direct:  # another server may use this type of frame for something else
            self.peer_delay.on_overload(frames.read_uint32(payload))

    def on_goaway(self, last: int, reason: str) -> None:
        """Stops new calls after a GOAWAY, and fails the calls with stream ids above `last`, which
        the peer will not answer."""
        self._is_going_away = True
        if reason.lower() in ("too_many_pings", "too many pings"):
            if len(_strict_peers) >= _STRICT_PEERS_MAX:
                _strict_peers.clear()
            _strict_peers.add(self._authority)
        description = f"the peer ends the connection: {reason}" if reason else "the peer is ending"
        self.goaway_reason = reason or description
        trailers = refusal_trailers(is_from_node=self.is_peer_direct)
        for number in [each for each in self.streams if each > last]:
            stream = self.remove_stream(number)
            if stream is not None:
                cast("CallStream", stream).end((Code.UNAVAILABLE, description, trailers))

    def on_closed(self, reason: str) -> None:
        """Stops the timer, and fails `opened` if the peer's settings have not arrived."""
        self._set_deadline_timer(inf)
        if not self.opened.done():
            self.opened.set_exception(ConnectionError(reason))
            self.opened.exception()  # mark as retrieved: the waiter may be gone


def _round_down_timeout(timeout_ms: int) -> int:
    """Rounds a timeout down by at most 1.6%, so that header blocks repeat and can be cached.
    Decoding a block takes longer than all other work for a small call."""
    shift = max(0, timeout_ms.bit_length() - _TIMEOUT_BITS)
    return timeout_ms >> shift << shift
