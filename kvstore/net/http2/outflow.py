"""Sends messages on a connection, subject to HTTP/2 flow control (RFC 9113, 5.2).

A message that fits into one frame, and into the windows of its stream and connection, is written at
once. Otherwise it waits in its stream, and is sent piece by piece as the windows open.

Each write is a system call that wakes the peer. So a server can `cork` a connection, to send the
responses of one turn of the event loop together.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from kvstore.net.http2 import frames
from kvstore.net.http2.frames import ErrorCode, FrameType, ProtocolViolation
from kvstore.net.http2.stream import PREFIX_BYTES, Stream, prefix_of

_HEADER: Final = frames.HEADER
_DATA: Final = int(FrameType.DATA)
_CORKED_BYTES_MAX: Final = 64 << 10
DEFERRED_S_MAX: Final = 0.01


class FlowControlledWriter:
    """The flow-controlled sending side of a connection. `transport` is set once it is connected."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport
        self.on_writable: Callable[[], None] = lambda: None
        """Called when there may be space to send again."""
        self.stream_window = frames.WINDOW_DEFAULT
        """The initial window of a new stream."""
        self.frame_bytes = frames.FRAME_BYTES_DEFAULT
        """The maximum size of a frame."""
        self.is_transport_full = False
        self._window = frames.WINDOW_DEFAULT
        self._blocked: dict[int, Stream] = {}
        self._corked: list[bytes | memoryview] | None = None
        """The frames that wait for `uncork`; None if the connection is not corked."""
        self._corked_bytes = 0
        self._deferred = b""
        """A frame that waits for the next write."""
        self._deferral: asyncio.TimerHandle | None = None

    @property
    def is_blocked(self) -> bool:
        """Whether any data are waiting for a window to open."""
        return bool(self._blocked)

    @property
    def is_full(self) -> bool:
        """Whether writers should pause, because the socket or a window is full."""
        return self.is_transport_full or bool(self._blocked)

    def write(self, data: bytes | memoryview) -> None:
        """Writes frames that need no flow control, or have already passed it."""
        if self._deferred:
            data, self._deferred = self._deferred + data, b""
        if self._corked is None:
            self.transport.write(data)
            return
        self._corked.append(data)
        self._corked_bytes += len(data)
        if self._corked_bytes > _CORKED_BYTES_MAX:
            self.uncork()

    def defer(self, frame: bytes, loop: asyncio.AbstractEventLoop) -> None:
        """Sends a small frame with the next write, or else within DEFERRED_S_MAX."""
        if self._deferred:
            self.write(frame)
            return
        self._deferred = frame
        if self._deferral is None:
            self._deferral = loop.call_later(DEFERRED_S_MAX, self._end_deferral)

    def _end_deferral(self) -> None:
        self._deferral = None
        if self._deferred and not self.transport.is_closing():
            self.write(b"")

    def cork(self, loop: asyncio.AbstractEventLoop) -> None:
        """Collects all writes until the callbacks that are ready in `loop` have run."""
        if self._corked is None:
            self._corked = []
            loop.call_soon(self.uncork)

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
        """Sends as much of the blocked streams' data as the flow-control windows allow, stream by
        stream."""
        if self._blocked:
            for stream in list(self._blocked.values()):
                if self._window <= 0:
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
        """Sends as much of a stream's waiting data as the windows allow."""
        while stream.unsent:
            capacity = min(self._window, stream.send_window, self.frame_bytes)
            data = stream.unsent[0]
            if capacity <= 0 < len(data):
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
            self.write(header)
            self.write(piece)
        if self._blocked.pop(stream.number, None) is not None:
            stream.on_sent()

    def _notify_writable(self) -> None:
        if not self._blocked:
            self.on_writable()


def _check_window(size: int) -> None:
    if size > frames.WINDOW_MAX:
        raise ProtocolViolation(ErrorCode.FLOW_CONTROL_ERROR, f"a window grows to {size} bytes")
