"""One stream of a connection: its windows, what waits to be sent, and messages as they come in."""

from __future__ import annotations

from collections import deque
from struct import Struct
from typing import Final

from kvstore.net.status import CallFailed, Code

_PREFIX: Final = Struct(">BL")
PREFIX_BYTES: Final = _PREFIX.size


class Stream:
    """See the module; calls are made of it."""

    __slots__ = (
        "held_bytes",
        "is_sending_done",
        "number",
        "partial",
        "received_bytes",
        "send_window",
        "unsent",
        "wanted_bytes",
    )

    def __init__(self, number: int, send_window: int) -> None:
        self.number = number
        self.send_window = send_window
        self.unsent: deque[memoryview] = deque()
        """Bytes that no window has had room for."""
        self.is_sending_done = False
        """Whether the last frame has been handed over, or stands at the end of `unsent`."""
        self.received_bytes = 0
        """The bytes received since the peer's window was last opened."""
        self.partial = bytearray()
        """The bytes of an incomplete message."""
        self.wanted_bytes = PREFIX_BYTES
        """The next step needs so many bytes of `partial`."""
        self.held_bytes = 0
        """The size of a complete request that waits for the end of its stream."""

    def on_headers(self, block: bytes, *, is_last: bool) -> None:
        """Headers, or trailers, have come. Raises ValueError for what cannot be read."""

    def on_message(self, message: bytes) -> None:
        """A message has come in whole; raises CallFailed for one too many."""

    def on_partial(self) -> None:
        """A message has begun, and will have `wanted_bytes`; raises CallFailed where there is no
        room for it."""

    def on_unusable(self, problem: CallFailed) -> None:
        """A message cannot be taken: the call is over."""

    def on_sent(self) -> None:
        """All that waited here is on its way."""

    def on_end(self) -> None:
        """The peer sends nothing more."""

    def on_reset(self, code: int) -> None:
        """The peer ended the stream at once."""

    def on_lost(self, reason: str) -> None:
        """The connection is gone."""

    def on_gone(self) -> None:
        """The connection has no such stream any more."""

    def unpacked(self, message: bytes) -> bytes:
        """The content of a compressed message."""
        raise CallFailed(Code.INTERNAL, "a message is compressed, which nobody asked for")

    def take_data(self, data: bytes, message_bytes_max: int) -> None:
        """Hands on the messages that `data` completes. Raises CallFailed where the call is over for
        one that cannot be taken."""
        if self.partial:
            self.partial += data
            if len(self.partial) < self.wanted_bytes:
                return
            data = bytes(self.partial)
        start, end = 0, len(data)
        self.wanted_bytes = PREFIX_BYTES
        while end - start >= PREFIX_BYTES:
            compressed, size = _PREFIX.unpack_from(data, start)
            if size > message_bytes_max:
                sentence = f"a message has {size} bytes; the limit is {message_bytes_max}"
                raise CallFailed(Code.RESOURCE_EXHAUSTED, sentence)
            stop = start + PREFIX_BYTES + size
            if stop > end:
                self.wanted_bytes = stop - start
                break
            message = data[start + PREFIX_BYTES : stop]
            if compressed > 1:
                raise CallFailed(
                    Code.INTERNAL, f"the compression flag of a message is {compressed}"
                )
            self.on_message(self.unpacked(message) if compressed else message)
            start = stop
        if self.partial or start < end:
            self.partial = bytearray(data[start:])


def prefix_of(message: bytes) -> bytes:
    """The prefix that gRPC writes before a message."""
    return _PREFIX.pack(0, len(message))
