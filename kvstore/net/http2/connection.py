"""The part of an HTTP/2 connection common to both ends: frames, settings, pings and closing.

Small messages are written at once (outflow.py). Large ones, and data that exceed the peer's window,
wait in their stream. `FlowControlledWriter.is_full` reports a backlog there or in the socket. A
writer of unbounded data must then stop until `on_writable` is called.
"""

import asyncio
from collections.abc import Callable
from typing import Final, cast

from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.net.http2 import frames
from kvstore.net.http2.frames import ErrorCode, FrameType, ProtocolViolation, Setting
from kvstore.net.http2.headers import READ_BYTES_MAX
from kvstore.net.http2.keep_alive import KeepAlive
from kvstore.net.http2.outflow import FlowControlledWriter
from kvstore.net.http2.stream import Stream
from kvstore.net.http2.traffic import TRAFFIC
from kvstore.net.status import CallFailed, Code

_HEADER: Final = frames.HEADER
_HEADER_BYTES: Final = frames.HEADER_BYTES
_DATA: Final = int(FrameType.DATA)
_PADDED_OR_PRIORITY: Final = frames.PADDED | frames.PRIORITY
_WINDOW_REFILL: Final = frames.WINDOW_MAX // 2
WRITE_BUFFER_BYTES_MAX: Final = 1 << 20
"""Writers of small messages stop too, once this many bytes wait in the transport."""
_WAITING_BYTES_MAX: Final = 2 * MESSAGE_BYTES_MAX
"""The most bytes of incomplete messages, and of requests whose streams have not ended."""
_CONTROL_FRAMES_MAX: Final = 10_000
"""The most consecutive frames without data that a peer may send between two keep-alive checks."""
_PING_BYTES: Final = 8
_LINGER_S: Final = 5.0
_ROUND_TRIP_DECAY: Final = 0.9
PREFACE: Final = frames.PREFACE[3]
"""The client preface parses as an oversized frame of this type."""
_PREFACE_BYTES: Final = len(frames.PREFACE)
_OTHER_PROTOCOL: Final = "it does not speak HTTP/2, as nodes of kvstore do"
"""The reason given if the first frame is too long, which is how any other protocol looks."""
_HTTP1_METHODS: Final = (b"GET ", b"HEAD ", b"PUT ", b"POST ", b"DELETE ", b"PATCH ", b"OPTIONS ")
_HTTP1_ADVICE: Final = (
    b"This is the gRPC port of a kvstore node. For curl and other HTTP clients, start a gateway\n"
    b"with `kvstore http` or `kvstore local up --http`, and use its port, by default 7080.\n"
)
_HTTP1_RESPONSE: Final = (
    b"HTTP/1.1 505 HTTP Version Not Supported\r\nContent-Type: text/plain\r\nConnection: close\r\n"
    + f"Content-Length: {len(_HTTP1_ADVICE)}\r\n\r\n".encode()
    + _HTTP1_ADVICE
)

_INITIAL_WINDOW_UPDATE: Final = frames.window_update(0, frames.WINDOW_MAX - frames.WINDOW_DEFAULT)


class Connection(asyncio.Protocol):
    """An HTTP/2 connection: parses incoming frames and dispatches them to its streams.

    The subclasses ClientConnection and ServerConnection add the calls.
    """

    def __init__(self, *, streams_max: int | None = None) -> None:
        """Creates one end of an HTTP/2 connection.

        `streams_max` limits the peer's concurrent streams.
        """
        self.loop: Final = asyncio.get_running_loop()
        self.transport: asyncio.Transport
        self.streams: dict[int, Stream] = {}
        self.is_closed = False
        self.peer_streams_max: int | None = None
        """The peer's limit on concurrent streams; None if it has announced none."""
        self.is_peer_direct = False
        """Whether the peer has identified itself as a kvstore client or node."""
        self.waits_for_peer = False
        """Whether this end sends its settings only after it has received the peer's."""
        self._has_sent_settings = False
        self.outflow: Final = FlowControlledWriter(self.loop)
        self._streams_max = streams_max
        self._partial_frame = b""
        self.waiting_bytes = 0
        """The buffered bytes of incomplete messages, and of requests whose streams are open."""
        self.expected_frame_type: int | None = FrameType.SETTINGS
        """The required type of the next frame, at the start and within a header block."""
        self._header_stream = 0
        self._header_flags = 0
        self._header_block = b""
        self._received_bytes = 0
        self._control_frames = 0
        self.signs_of_life = 1
        """How often bytes have arrived, or the peer has acknowledged so much that a full socket has
        drained."""
        self._signs_at_check = 0
        self.round_trip_s = 0.0
        """How long the slowest of the recent pings took."""
        self._pinged_s: float | None = None
        self._keep_alive: KeepAlive | None = None
        self._on_frame: dict[int, Callable[[int, int, bytes], None]] = {
            FrameType.HEADERS: self._on_headers,
            FrameType.CONTINUATION: self._on_continuation,
            FrameType.RST_STREAM: self._on_reset,
            FrameType.SETTINGS: self._on_settings,
            FrameType.PUSH_PROMISE: self._on_push,
            FrameType.PING: self._on_ping,
            FrameType.GOAWAY: self._on_goaway,
            FrameType.WINDOW_UPDATE: self._on_window_update,
        }

    # --- asyncio.Protocol

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Stores the transport. A client sends its settings now, but a server first waits for the
        preface, so that it can still respond in HTTP/1."""
        self.transport = cast("asyncio.Transport", transport)
        self.outflow.attach(self.transport)
        if self.expected_frame_type != PREFACE:
            self._send_settings()

    def _send_settings(self) -> None:
        """Sends the settings, unless that has happened. They must precede all other frames."""
        if not self._has_sent_settings:
            self.outflow.write(self._take_settings())

    def _take_settings(self) -> bytes:
        """Returns the first frames of this end for the caller to send, or nothing if sent."""
        if self._has_sent_settings:
            return b""
        self._has_sent_settings = True
        values = [*frames.OWN_SETTINGS, (Setting.DIRECT, 1)]
        if self._streams_max is not None:
            values.append((Setting.MAX_CONCURRENT_STREAMS, self._streams_max))
        return self._preface() + frames.settings(values) + _INITIAL_WINDOW_UPDATE

    def connection_lost(self, exc: Exception | None) -> None:
        """Fails all calls, because the connection is gone."""
        self.disconnect(
            f"the connection was lost: {exc}" if exc else "the peer closed the connection"
        )

    def pause_writing(self) -> None:
        """Records that the transport's write buffer is full."""
        self.outflow.pause()

    def resume_writing(self) -> None:
        """Records that the write buffer has drained, and notifies the writers."""
        self.signs_of_life += 1
        self.outflow.resume()

    def data_received(self, data: bytes) -> None:
        """Splits `data` into frames and handles them, buffering an incomplete last frame."""
        self.signs_of_life += 1
        TRAFFIC.received_bytes += len(data)
        if self.outflow.is_transport_full:
            self.on_data_while_full()
        if self._partial_frame:
            data = self._partial_frame + data
        start, end = 0, len(data)
        while end - start >= _HEADER_BYTES:
            high, low, kind, flags, number = _HEADER.unpack_from(data, start)
            length = high << 16 | low
            if length > frames.FRAME_BYTES_MAX:
                if self.expected_frame_type == PREFACE and frames.PREFACE.startswith(
                    data[:_PREFACE_BYTES]
                ):
                    if end < _PREFACE_BYTES:
                        break
                    start, self.expected_frame_type = _PREFACE_BYTES, FrameType.SETTINGS
                    # If the peer's settings follow, one write answers both.
                    if start == end and not self.waits_for_peer:
                        self._send_settings()
                    continue
                self._refuse_long_frame(data, length)
                return
            stop = start + _HEADER_BYTES + length
            if stop > end:
                stream = self.streams.get(number) if kind == _DATA else None
                if stream is not None:
                    stream.on_bytes()
                break
            payload = data[start + _HEADER_BYTES : stop]
            start = stop
            if not self._dispatch_frame(kind, flags, number & frames.STREAM_MASK, payload):
                return
        self._partial_frame = data[start:]

    def _refuse_long_frame(self, data: bytes, length: int) -> None:
        """Closes the connection. The text of another protocol also reads as a very long frame."""
        if self.expected_frame_type == PREFACE and data.startswith(_HTTP1_METHODS):
            self.outflow.write(_HTTP1_RESPONSE)
            self.disconnect(_OTHER_PROTOCOL)
            return
        is_first = self.expected_frame_type in (PREFACE, FrameType.SETTINGS)
        why = _OTHER_PROTOCOL if is_first else f"a frame has {length} bytes"
        self.fail(ErrorCode.FRAME_SIZE_ERROR, why)

    def _dispatch_frame(self, kind: int, flags: int, number: int, payload: bytes) -> bool:
        """Passes one frame of stream `number` to the handler for its type, and returns whether the
        connection is still open. A protocol error closes it."""
        try:
            if self.expected_frame_type is not None and kind != self.expected_frame_type:
                raise ValueError(
                    f"received a frame of type {kind}, expected {self.expected_frame_type}"
                )
            if kind == _DATA:
                self._on_data(flags, number, payload)
            else:
                on_frame = self._on_frame.get(kind)
                if on_frame is not None:
                    on_frame(flags, number, payload)
        except ProtocolViolation as violation:
            self.fail(violation.code, str(violation))
        except ValueError as problem:
            self.fail(ErrorCode.PROTOCOL_ERROR, str(problem))
        return not self.is_closed

    # --- incoming frames

    def _on_data(self, flags: int, number: int, payload: bytes) -> None:
        self._received_bytes += len(payload)
        if self._received_bytes >= _WINDOW_REFILL:
            self.outflow.write(frames.window_update(0, self._received_bytes))
            self._received_bytes = 0
        stream = self.streams.get(number)
        if stream is None:
            if not number or self.is_unopened(number):
                raise ValueError(f"DATA on stream {number}, which is not open")
            return  # this end closed the stream while the frame was in transit
        stream.received_bytes += len(payload)
        is_last = flags & frames.END_STREAM
        if stream.received_bytes >= _WINDOW_REFILL and not is_last:
            self.outflow.write(frames.window_update(number, stream.received_bytes))
            stream.received_bytes = 0
        if flags & frames.PADDED:
            payload = frames.without_padding(flags & frames.PADDED, payload)
        if payload:
            self._control_frames = 0
            if not self._deliver_data(stream, payload):
                return
        else:
            self._count_control_frame()
        if is_last and number in self.streams:
            if stream.partial:
                problem = CallFailed(Code.INTERNAL, "the last message is truncated")
                stream.on_message_error(problem)
            else:
                stream.on_end()

    def _deliver_data(self, stream: Stream, data: bytes) -> bool:
        """Passes `data` to `stream`, and returns whether the stream is still usable."""
        before = len(stream.partial)
        try:
            stream.feed_data(data, MESSAGE_BYTES_MAX)
            if stream.partial:
                stream.on_partial()
                stream.on_bytes()
        except CallFailed as problem:
            self.waiting_bytes += len(stream.partial) - before
            stream.on_message_error(problem)
            return False
        self.waiting_bytes += len(stream.partial) - before
        if self.waiting_bytes > _WAITING_BYTES_MAX:
            raise ProtocolViolation(ErrorCode.ENHANCE_YOUR_CALM, "too many large messages at once")
        return True

    def _on_headers(self, flags: int, number: int, payload: bytes) -> None:
        if flags & _PADDED_OR_PRIORITY:
            payload = frames.without_padding(flags, payload)
        self._header_flags = flags
        self._on_header_fragment(number, payload, flags)

    def _on_continuation(self, flags: int, number: int, payload: bytes) -> None:
        if not number or number != self._header_stream:
            raise ValueError("CONTINUATION without an open header block")
        # An oversized header block fails its call, so the rest of the block is discarded.
        block = self._header_block
        self._on_header_fragment(
            number, block if len(block) > READ_BYTES_MAX else block + payload, flags
        )

    def _on_header_fragment(self, number: int, block: bytes, flags: int) -> None:
        """Buffers the header `block` received so far or, if `flags` has END_HEADERS, passes it to
        stream `number`."""
        if not flags & frames.END_HEADERS:
            self._count_control_frame()
            self._header_stream, self._header_block = number, block
            self.expected_frame_type = FrameType.CONTINUATION
            return
        self._header_stream, self._header_block = 0, b""
        self.expected_frame_type = None
        is_last = bool(self._header_flags & frames.END_STREAM)
        stream = self.streams.get(number)
        if stream is not None:
            stream.on_headers(block, is_last=is_last)
        else:
            self.on_new_stream(number, block, is_last=is_last)

    def _on_reset(self, _flags: int, number: int, payload: bytes) -> None:
        self._count_control_frame()
        code = frames.read_uint32(payload)
        if not number or self.is_unopened(number):
            raise ValueError(f"RST_STREAM for stream {number}, which is not open")
        stream = self.remove_stream(number)
        if stream is not None:
            stream.on_reset(code)

    def _on_settings(self, flags: int, number: int, payload: bytes) -> None:
        if number:
            raise ValueError(f"SETTINGS on stream {number}")
        if flags & frames.ACK:
            if payload:
                raise ProtocolViolation(
                    ErrorCode.FRAME_SIZE_ERROR, "a SETTINGS acknowledgement has a payload"
                )
            return
        self._count_control_frame()
        self.expected_frame_type = None
        for name, value in dict(frames.read_settings(payload)).items():
            if name == Setting.INITIAL_WINDOW_SIZE:
                self.outflow.resize_streams(value, self.streams.values())
            elif name == Setting.ENABLE_PUSH:
                if value > 1:
                    raise ValueError(f"ENABLE_PUSH is {value}")
            elif name == Setting.MAX_FRAME_SIZE:
                if not frames.FRAME_BYTES_DEFAULT <= value < 1 << 24:
                    raise ValueError(f"frames of {value} bytes")
                self.outflow.frame_bytes = min(value, frames.FRAME_BYTES_MAX)
            elif name == Setting.MAX_CONCURRENT_STREAMS:
                self.peer_streams_max = value
            elif name == Setting.DIRECT:
                self.is_peer_direct = True
        self._acknowledge_settings()
        self.on_settings()
        self.outflow.flush_blocked()

    def _acknowledge_settings(self) -> None:
        self.outflow.write(self._take_settings() + frames.SETTINGS_ACK)

    def _on_push(self, _flags: int, _number: int, _payload: bytes) -> None:
        raise ValueError("PUSH_PROMISE received, but push is disabled")

    def _on_ping(self, flags: int, number: int, payload: bytes) -> None:
        if len(payload) != _PING_BYTES:
            raise ProtocolViolation(ErrorCode.FRAME_SIZE_ERROR, f"PING has {len(payload)} bytes")
        if number:
            raise ValueError(f"PING on stream {number}")
        if flags & frames.ACK:
            if self._pinged_s is not None:
                took_s, self._pinged_s = self.loop.time() - self._pinged_s, None
                self.round_trip_s = max(took_s, self.round_trip_s * _ROUND_TRIP_DECAY)
            return
        self._count_control_frame()
        reply = frames.frame(FrameType.PING, frames.ACK, 0, payload)
        if len(self.streams) > 1:
            # Go's gRPC pings after most responses, to size its windows. More responses will follow.
            self.outflow.defer(reply)
        else:
            self.outflow.write(reply)

    def _on_goaway(self, _flags: int, number: int, payload: bytes) -> None:
        self._count_control_frame()
        if number:
            raise ValueError(f"GOAWAY on stream {number}")
        last, _code, reason = frames.read_goaway(payload)
        self.on_goaway(last, reason)

    def _on_window_update(self, _flags: int, number: int, payload: bytes) -> None:
        increment = frames.read_uint32(payload) & frames.WINDOW_MAX
        if not increment:
            raise ValueError("WINDOW_UPDATE has an increment of 0")
        outflow = self.outflow
        if not number:
            outflow.grow_connection_window(increment)
        else:
            stream = self.streams.get(number)
            if stream is None:
                if self.is_unopened(number):
                    raise ValueError(f"WINDOW_UPDATE for stream {number}, which is not open")
            elif outflow.grow_stream_window(stream, increment):
                return
        if not outflow.is_blocked:
            self._count_control_frame()

    def _count_control_frame(self) -> None:
        """Counts a frame without data. Raises ProtocolViolation if the peer floods the connection
        with such frames."""
        self._control_frames += 1
        if self._control_frames > _CONTROL_FRAMES_MAX:
            raise ProtocolViolation(ErrorCode.ENHANCE_YOUR_CALM, "too many frames without data")

    # --- ending streams

    def reset(self, stream: Stream, code: ErrorCode) -> None:
        """Aborts a stream with RST_STREAM."""
        if self.remove_stream(stream.number) is not None:
            self.outflow.write(frames.reset_stream(stream.number, code))

    def remove_stream(self, number: int) -> Stream | None:
        """Removes the finished stream `number` and its buffered data. Returns the stream, or None
        if it was not open."""
        stream = self.streams.pop(number, None)
        if stream is not None:
            self.waiting_bytes -= len(stream.partial) + stream.held_bytes
            stream.held_bytes = 0
            stream.on_removed()
            self.outflow.drop(number)
        return stream

    # --- keep-alive and closing

    def keep_alive(
        self, idle_s: float, ping_timeout_s: float, *, without_calls: bool = False
    ) -> None:
        """Starts pinging a peer that is silent for `idle_s`, and drops the connection if no reply
        comes within `ping_timeout_s`. Without open streams, pings only if `without_calls` is
        set."""
        self._keep_alive = KeepAlive(self, idle_s, ping_timeout_s, without_calls=without_calls)

    @property
    def has_received(self) -> bool:
        """Whether the peer has given a sign of life since the last keep-alive check."""
        return self.signs_of_life != self._signs_at_check

    def on_keep_alive_check(self) -> None:
        """Starts a new keep-alive interval: resets the control frame count and `has_received`."""
        self._control_frames = 0
        self._signs_at_check = self.signs_of_life

    def reset_control_frame_count(self) -> None:
        """Resets the flood limit on the peer's control frames, because this end has sent a message
        to which the peer may respond with window updates and pings."""
        self._control_frames = 0

    def ping(self) -> None:
        """Sends a PING, whose reply updates `round_trip_s`."""
        if self._pinged_s is None:
            self._pinged_s = self.loop.time()
        self.outflow.write(frames.frame(FrameType.PING, 0, 0, bytes(_PING_BYTES)))

    def fail(self, code: ErrorCode, reason: str) -> None:
        """Closes the connection with a GOAWAY, because the peer violated the protocol."""
        if not self.is_closed:
            self._send_settings()
            self.outflow.write(frames.goaway(self.last_stream(), code, reason))
            self.disconnect(reason)

    def disconnect(self, reason: str, *, abort: bool = False) -> None:
        """Closes the connection and notifies all calls. With `abort`, unsent data are discarded."""
        if self.is_closed:
            return
        self.is_closed = True
        if self._keep_alive is not None:
            self._keep_alive.end()
        self.outflow.uncork()
        if abort:
            self.transport.abort()
        else:
            close_with_linger(self.transport)
        streams, self.streams = self.streams, {}
        self.outflow.close()
        for stream in streams.values():
            stream.on_lost(reason)
        self.on_closed(reason)
        self.outflow.on_writable()
        # Break the reference cycles, because a busy node rarely looks for them.
        self._on_frame, self._keep_alive, self.outflow.on_writable = {}, None, lambda: None

    # --- hooks for the client and the server

    def _preface(self) -> bytes:
        return b""

    def is_unopened(self, number: int) -> bool:
        """Returns whether stream `number` has never been opened."""
        raise NotImplementedError

    def last_stream(self) -> int:
        """Returns the number of the last stream that the peer has opened."""
        return 0

    def on_new_stream(self, number: int, block: bytes, *, is_last: bool) -> None:
        """Called when headers arrive for a stream that is not open."""

    def on_settings(self) -> None:
        """Called when the peer's settings have arrived."""

    def on_data_while_full(self) -> None:
        """Called when bytes arrive while the socket accepts no more."""

    def on_goaway(self, last: int, reason: str) -> None:
        """Called on GOAWAY: the peer serves no streams above `last`."""

    def is_reading_paused(self) -> bool:
        """Returns whether reading is paused, so that a reply to a ping would not be seen."""
        return False

    def is_drained(self) -> bool:
        """Returns whether the connection has no calls and will get no more, so that it can be
        closed."""
        return False

    def on_closed(self, reason: str) -> None:
        """Called after the connection has closed and all calls have been notified."""


def close_with_linger(transport: asyncio.WriteTransport) -> None:
    """Closes a connection once its buffered data are sent. Aborts it if none are sent for a few
    seconds."""
    transport.close()
    _abort_unless_draining(transport, None)


def _abort_unless_draining(transport: asyncio.WriteTransport, before: int | None) -> None:
    unsent = transport.get_write_buffer_size()
    if unsent == before:
        transport.abort()
    elif unsent:
        asyncio.get_running_loop().call_later(_LINGER_S, _abort_unless_draining, transport, unsent)
