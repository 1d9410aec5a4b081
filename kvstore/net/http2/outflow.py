"""Sends messages on a connection, subject to HTTP/2 flow control (RFC 9113, 5.2).

A small message that fits into the windows of its stream and connection is written at once. Any
other message waits in its stream, and is sent in slices while the windows are open and the socket
keeps up. The socket's own queue is kept short. So on a thin link, pings and small messages wait for
a slice or two, and not for the large messages that were sent before them. If a whole slice leaves
the socket at once, the next slice of the same message is twice as large.

Each write is a system call that wakes the peer. So a server can `cork` a connection, to send the
responses of one turn of the event loop together.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from kvstore.net.http2 import frames
from kvstore.net.http2.frames import ErrorCode, FrameType, ProtocolViolation
from kvstore.net.http2.stream import PREFIX_BYTES, Stream, prefix_of
from kvstore.net.http2.traffic import TRAFFIC
from kvstore.tcp_options import has_sent_all, limit_socket_queue, resend_without_backoff

_HEADER: Final = frames.HEADER
_DATA: Final = int(FrameType.DATA)
_CORKED_BYTES_MAX: Final = 64 << 10
DEFERRED_S_MAX: Final = 0.01
_DEFERRED_BYTES_MAX: Final = 2 * frames.HEADER_BYTES
"""Enough for the reply to one ping, or to the two SETTINGS frames of a node."""
WHOLE_BYTES_MAX: Final = 64 << 10
"""A message up to this size is not sliced, unless the socket is full."""
_SLICE_BYTES_MIN: Final = 16 << 10
"""A message up to this size is never sliced."""
_SLICE_BYTES_FIRST: Final = 32 << 10
_SLICE_BYTES_MAX: Final = 1 << 20
_SLICE_S: Final = 0.05
"""Slices grow or shrink until the link carries one in about this time."""


class FlowControlledWriter:
    """The flow-controlled sending side of a connection. Call `attach` once it is connected."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.transport: asyncio.Transport
        self.on_writable: Callable[[], None] = lambda: None
        """Called when there may be space to send again."""
        self.stream_window = frames.WINDOW_DEFAULT
        """The initial window of a new stream."""
        self.frame_bytes = frames.FRAME_BYTES_DEFAULT
        """The maximum size of a frame."""
        self.is_transport_full = False
        """Whether the socket has refused bytes, which now wait in the transport."""
        self.drains = 0
        """How often the transport has been full and has drained."""
        self._full_since_s = 0.0
        self._slice_bytes = 0
        self._window = frames.WINDOW_DEFAULT
        self._blocked: dict[int, Stream] = {}
        """The streams with waiting data, oldest first."""
        self._corked: list[bytes | memoryview] | None = None
        """The frames that wait for `uncork`; None if the connection is not corked."""
        self._corked_bytes = 0
        self._deferred = b""
        """The frames that wait for the next write."""
        self._deferral: asyncio.TimerHandle | None = None

    def attach(self, transport: asyncio.Transport) -> None:
        """Starts writing to `transport`, and limits its buffer and the queue of its socket."""
        self.transport = transport
        transport.set_write_buffer_limits(high=_SLICE_BYTES_MIN, low=0)
        resend_without_backoff(transport)
        self._resize_slices(_SLICE_BYTES_FIRST)

    def pause(self) -> None:
        """Stops sending slices, because the socket is full."""
        self.is_transport_full = True
        self._full_since_s = self._loop.time()

    def resume(self) -> None:
        """Continues after the socket has drained. Writers of small messages go first."""
        self.is_transport_full = False
        self.drains += 1
        full_s = self._loop.time() - self._full_since_s
        if full_s > 2 * _SLICE_S:
            self._resize_slices(max(_SLICE_BYTES_MIN, self._slice_bytes // 4))
        elif full_s < _SLICE_S / 2:
            self._resize_slices(min(_SLICE_BYTES_MAX, self._slice_bytes * 2))
        self.on_writable()
        self.flush_blocked()
        if not self.is_full and self._slice_bytes > _SLICE_BYTES_FIRST:
            self._resize_slices(_SLICE_BYTES_FIRST)  # the link may be slower for the next message

    def _resize_slices(self, size: int) -> None:
        """Sets the size of a slice, which is also the limit on unsent bytes in the socket."""
        if size == self._slice_bytes:
            return
        self._slice_bytes = size
        # Without this limit, small messages wait behind whatever fits into the socket's buffer.
        limit_socket_queue(self.transport, size)

    @property
    def is_blocked(self) -> bool:
        """Whether any data are waiting in their streams, for a window or for the socket."""
        return bool(self._blocked)

    def blocked_streams(self) -> list[Stream]:
        """Returns the streams in which data are waiting."""
        return list(self._blocked.values())

    @property
    def is_full(self) -> bool:
        """Whether writers should pause, because the socket or a window is full."""
        return self.is_transport_full or bool(self._blocked)

    def write(self, data: bytes | memoryview) -> None:
        """Writes frames that need no flow control, or have already passed it."""
        TRAFFIC.sent_bytes += len(data)
        if self._deferred:
            data, self._deferred = self._deferred + data, b""
        if self._corked is None:
            self.transport.write(data)
            return
        self._corked.append(data)
        self._corked_bytes += len(data)
        if self._corked_bytes > _CORKED_BYTES_MAX:
            self.uncork()

    def defer(self, frame: bytes) -> None:
        """Sends a small frame with the next write, or else within DEFERRED_S_MAX."""
        if len(self._deferred) + len(frame) > _DEFERRED_BYTES_MAX:
            self.write(frame)
            return
        self._deferred += frame
        if self._deferral is None:
            self._deferral = self._loop.call_later(DEFERRED_S_MAX, self._end_deferral)

    def _end_deferral(self) -> None:
        self._deferral = None
        if self._deferred and not self.transport.is_closing():
            self.write(b"")

    def cork(self) -> None:
        """Collects all writes until the event loop's ready callbacks have run."""
        if self._corked is None:
            self._corked = []
            self._loop.call_soon(self.uncork)

    def uncork(self) -> None:
        """Sends the collected frames in one write."""
        corked, self._corked, self._corked_bytes = self._corked, None, 0
        if corked and not self.transport.is_closing():
            self.transport.write(b"".join(corked))

    def send(
        self,
        stream: Stream,
        message: bytes,
        *,
        is_last: bool = False,
        before: bytes = b"",
        after: bytes = b"",
    ) -> bool:
        """Sends `message` on `stream` as soon as flow control allows.

        `before` and `after` are encoded frames that precede and follow the message. `is_last`
        ends the stream. If flow control allows, all three parts go out in one write, because
        each write wakes the peer, and the call returns True. Otherwise it returns False, and
        `stream.on_sent` must send `after`.
        """
        size = PREFIX_BYTES + len(message)
        stream.is_sending_done = is_last
        if (
            size <= self.frame_bytes
            and size <= self._window
            and size <= stream.send_window
            and not stream.unsent
            and (
                size <= _SLICE_BYTES_MIN or (size <= WHOLE_BYTES_MAX and not self.is_transport_full)
            )
        ):
            self._window -= size
            stream.send_window -= size
            flags = frames.END_STREAM if is_last else 0
            head = _HEADER.pack(size >> 16, size & 0xFFFF, _DATA, flags, stream.number)
            self.write(b"".join((before, head, prefix_of(message), message, after)))
            return True
        if before:
            self.write(before)
        stream.unsent.append(memoryview(prefix_of(message) + message))
        self._blocked[stream.number] = stream
        self._flush_stream(stream)
        return False

    def grow_connection_window(self, increment: int) -> None:
        """Widens the connection's window by `increment`, and sends data that waited for it."""
        was_exhausted = self._window <= 0
        self._window += increment
        _check_window(self._window)
        if was_exhausted:
            self.flush_blocked()

    def grow_stream_window(self, stream: Stream, increment: int) -> bool:
        """Widens a stream's window by `increment`. Returns whether the stream was blocked."""
        stream.send_window += increment
        _check_window(stream.send_window)
        if stream.number not in self._blocked:
            return False
        self._flush_stream(stream)
        self._notify_writable()
        return True

    def resize_streams(self, size: int, streams: Iterable[Stream]) -> None:
        """Sets the initial stream window, and adjusts the open `streams` by the difference."""
        if size > frames.WINDOW_MAX:
            raise ProtocolViolation(ErrorCode.FLOW_CONTROL_ERROR, f"a window has {size} bytes")
        for stream in streams:
            stream.send_window += size - self.stream_window
            _check_window(stream.send_window)
        self.stream_window = size

    def flush_blocked(self) -> None:
        """Sends as much of the blocked streams' data as the windows and the socket allow, stream by
        stream."""
        if self._blocked:
            for stream in list(self._blocked.values()):
                if self._window <= 0 or self.is_transport_full:
                    break
                if stream.number in self._blocked:
                    self._flush_stream(stream)
            self._notify_writable()

    def drop(self, number: int) -> None:
        """Discards the waiting data of a stream that has ended."""
        if self._blocked.pop(number, None) is not None:
            self._notify_writable()

    def close(self) -> None:
        """Discards all waiting data, because the connection has closed."""
        self._blocked = {}
        if self._deferral is not None:
            self._deferral.cancel()

    def _flush_stream(self, stream: Stream) -> None:
        """Sends as much of a stream's waiting data as the windows and the socket allow."""
        slice_bytes = self._slice_bytes
        while stream.unsent:
            capacity = min(self._window, stream.send_window, self.frame_bytes, slice_bytes)
            data = stream.unsent[0]
            if capacity <= 0 < len(data) or self.is_transport_full or self.transport.is_closing():
                return
            piece, rest = data[:capacity], data[capacity:]
            if rest:
                stream.unsent[0] = rest
            else:
                del stream.unsent[0]
            is_last = stream.is_sending_done and not stream.unsent
            size = len(piece)
            self._window -= size
            stream.send_window -= size
            flags = frames.END_STREAM if is_last else 0
            header = _HEADER.pack(size >> 16, size & 0xFFFF, _DATA, flags, stream.number)
            self.write(header + piece)
            stream.on_slice_sent()
            if stream.unsent:
                slice_bytes = 2 * size if self._has_link_taken_all() else 0
                slice_bytes = max(slice_bytes, self._slice_bytes)
        if self._blocked.pop(stream.number, None) is not None:
            stream.on_sent()

    def _has_link_taken_all(self) -> bool:
        return self._corked is None and has_sent_all(self.transport)

    def _notify_writable(self) -> None:
        if not self._blocked:
            self.on_writable()


def _check_window(size: int) -> None:
    if size > frames.WINDOW_MAX:
        raise ProtocolViolation(ErrorCode.FLOW_CONTROL_ERROR, f"a window grows to {size} bytes")
