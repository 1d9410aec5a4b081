"""One HTTP/2 stream: its flow-control windows, unsent data and incoming messages."""

from struct import Struct
from typing import Final

from kvstore.net.status import CallFailed, Code

_PREFIX: Final = Struct(">BL")
PREFIX_BYTES: Final = _PREFIX.size


class Stream:
    """An HTTP/2 stream that reassembles gRPC messages. Calls subclass it and override its hooks."""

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
        self.unsent: list[memoryview] = []
        """Bytes that wait for space in a flow-control window."""
        self.is_sending_done = False
        """Whether the last frame has been written, or is queued at the end of `unsent`."""
        self.received_bytes = 0
        """The bytes received since the peer's window was last opened."""
        self.partial = bytearray()
        """The bytes of an incomplete message."""
        self.wanted_bytes = PREFIX_BYTES
        """The length that `partial` must reach before parsing can continue."""
        self.held_bytes = 0
        """The size of a complete request that waits for the end of its stream."""

    def on_headers(self, block: bytes, *, is_last: bool) -> None:
        """Called when headers or trailers arrive. Raises ValueError if they are malformed."""

    def on_message(self, message: bytes) -> None:
        """Called with each complete message. Raises CallFailed if the call allows no further
        message."""

    def on_partial(self) -> None:
        """Called while a message of `wanted_bytes` is incomplete. Raises CallFailed if there is no
        capacity for it."""

    def on_bytes(self) -> None:
        """Called when bytes of a message have arrived, but not its end."""

    def on_message_error(self, problem: CallFailed) -> None:
        """Called when an incoming message is malformed or exceeds a limit. Ends the call with
        `problem`."""

    def on_slice_sent(self) -> None:
        """Called when a part of `unsent` has been written."""

    def on_sent(self) -> None:
        """Called when all of `unsent` has been written."""

    def on_end(self) -> None:
        """Called when the peer has finished sending."""

    def on_reset(self, code: int) -> None:
        """Called when the peer resets the stream."""

    def on_lost(self, reason: str) -> None:
        """Called when the connection is lost."""

    def on_removed(self) -> None:
        """Called when the stream is removed from its connection."""

    def decompress(self, message: bytes) -> bytes:
        """Decompresses a message. By default, compressed messages raise CallFailed."""
        raise CallFailed(Code.INTERNAL, "a message is compressed, which was not negotiated")

    def feed_data(self, data: bytes | memoryview, message_bytes_max: int) -> None:
        """Appends the payload `data` of a DATA frame, and passes each complete gRPC message to
        `on_message`. Raises CallFailed if a message cannot be accepted, which ends the call."""
        if self.partial:
            self.partial += data
            if len(self.partial) < self.wanted_bytes:
                return
            data = memoryview(self.partial)
        start, end = 0, len(data)
        self.wanted_bytes = PREFIX_BYTES
        while end - start >= PREFIX_BYTES:
            compressed, size = _PREFIX.unpack_from(data, start)
            if size > message_bytes_max:
                reason = f"a message has {size} bytes; the limit is {message_bytes_max}"
                raise CallFailed(Code.RESOURCE_EXHAUSTED, reason)
            stop = start + PREFIX_BYTES + size
            if stop > end:
                self.wanted_bytes = stop - start
                break
            message = bytes(data[start + PREFIX_BYTES : stop])
            if compressed > 1:
                raise CallFailed(
                    Code.INTERNAL, f"the compression flag of a message is {compressed}"
                )
            self.on_message(self.decompress(message) if compressed else message)
            start = stop
        if self.partial or start < end:
            self.partial = bytearray(data[start:])


def prefix_of(message: bytes) -> bytes:
    """Returns the length prefix that gRPC writes before a message."""
    return _PREFIX.pack(0, len(message))
