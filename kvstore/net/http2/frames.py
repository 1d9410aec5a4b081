"""Frames of HTTP/2 (RFC 9113, sections 4 and 6), as bytes."""

from collections.abc import Iterable, Iterator
from enum import IntEnum, unique
from struct import Struct
from typing import Final

PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
HEADER_BYTES: Final = 9
HEADER: Final = Struct(">BHBBL")
"""The frame header: length (upper 8 and lower 16 bits), type, flags and stream."""
STREAM_MASK: Final = 0x7FFF_FFFF
STREAM_MAX: Final = 0x7FFF_FFFF
WINDOW_DEFAULT: Final = 65_535
WINDOW_MAX: Final = 0x7FFF_FFFF
FRAME_BYTES_DEFAULT: Final = 16_384
"""Every receiver accepts frames of this size. Larger frames need the receiver's consent."""
FRAME_BYTES_MAX: Final = 256 << 10
"""This end accepts frames of up to this size."""

END_STREAM: Final = 0x1
ACK: Final = 0x1
END_HEADERS: Final = 0x4
PADDED: Final = 0x8
PRIORITY: Final = 0x20

_SETTING: Final = Struct(">HL")
_UINT32: Final = Struct(">L")
_GOAWAY: Final = Struct(">LL")


@unique
class FrameType(IntEnum):
    """The frame types that this implementation handles. Other types are ignored."""

    DATA = 0
    HEADERS = 1
    RST_STREAM = 3
    SETTINGS = 4
    PUSH_PROMISE = 5
    PING = 6
    GOAWAY = 7
    WINDOW_UPDATE = 8
    CONTINUATION = 9
    OVERLOAD = 0xF4
    """A private frame, with which an overloaded node tells kvstore's clients its delay in ms."""


@unique
class ErrorCode(IntEnum):
    """The error codes for streams and connections (RFC 9113, section 7) that this end uses."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    ENHANCE_YOUR_CALM = 11


@unique
class Setting(IntEnum):
    """Parameters of SETTINGS."""

    HEADER_TABLE_SIZE = 1
    ENABLE_PUSH = 2
    MAX_CONCURRENT_STREAMS = 3
    INITIAL_WINDOW_SIZE = 4
    MAX_FRAME_SIZE = 5
    DIRECT = 0xF4B5
    """A private setting that identifies kvstore's own implementation. Other peers ignore it."""
    IDENTITY = 0xF4B6
    """A private setting of nodes: a checksum of the cluster's and the node's id."""


class ProtocolViolation(ValueError):
    """A protocol violation with its own error code. A plain ValueError means PROTOCOL_ERROR."""

    def __init__(self, code: ErrorCode, reason: str) -> None:
        super().__init__(reason)
        self.code = code


OWN_SETTINGS: Final = (
    (Setting.HEADER_TABLE_SIZE, 0),
    (Setting.ENABLE_PUSH, 0),
    (Setting.INITIAL_WINDOW_SIZE, WINDOW_MAX),
    (Setting.MAX_FRAME_SIZE, FRAME_BYTES_MAX),
)
"""What every connection of a node or a client announces."""


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Encodes a frame."""
    length = len(payload)
    return HEADER.pack(length >> 16, length & 0xFFFF, kind, flags, stream) + payload


SETTINGS_ACK: Final = frame(FrameType.SETTINGS, ACK, 0)


def overload(delay_ms: int) -> bytes:
    """Encodes an OVERLOAD frame."""
    return frame(FrameType.OVERLOAD, 0, 0, _UINT32.pack(delay_ms))


def headers(stream: int, block: bytes, *, is_last: bool = False) -> bytes:
    """Encodes a HEADERS frame that holds a whole block."""
    return frame(FrameType.HEADERS, END_HEADERS | (END_STREAM if is_last else 0), stream, block)


def settings(values: Iterable[tuple[Setting, int]]) -> bytes:
    """Encodes a SETTINGS frame."""
    return frame(FrameType.SETTINGS, 0, 0, b"".join(_SETTING.pack(*each) for each in values))


def read_settings(payload: bytes) -> Iterator[tuple[int, int]]:
    """Decodes the payload of SETTINGS. Raises ProtocolViolation if its length is wrong."""
    if len(payload) % _SETTING.size:
        raise ProtocolViolation(ErrorCode.FRAME_SIZE_ERROR, f"SETTINGS has {len(payload)} bytes")
    return _SETTING.iter_unpack(payload)


def window_update(stream: int, increment: int) -> bytes:
    """Encodes a WINDOW_UPDATE frame, which lets the peer send `increment` more bytes."""
    return frame(FrameType.WINDOW_UPDATE, 0, stream, _UINT32.pack(increment))


def reset_stream(stream: int, code: ErrorCode) -> bytes:
    """Encodes an RST_STREAM frame, which aborts a stream."""
    return frame(FrameType.RST_STREAM, 0, stream, _UINT32.pack(code))


def goaway(last_stream: int, code: ErrorCode, reason: str = "") -> bytes:
    """Encodes a GOAWAY frame, which says that no streams above `last_stream` are served."""
    return frame(FrameType.GOAWAY, 0, 0, _GOAWAY.pack(last_stream, code) + reason.encode()[:256])


def read_uint32(payload: bytes) -> int:
    """Decodes the payload of WINDOW_UPDATE or RST_STREAM. Raises ProtocolViolation for a wrong
    length."""
    if len(payload) != _UINT32.size:
        raise ProtocolViolation(
            ErrorCode.FRAME_SIZE_ERROR,
            f"the frame has {len(payload)} bytes; it must have {_UINT32.size}",
        )
    return int(_UINT32.unpack(payload)[0])


def read_goaway(payload: bytes) -> tuple[int, int, str]:
    """Returns the last stream, error code and reason. Raises ProtocolViolation for a short
    payload."""
    if len(payload) < _GOAWAY.size:
        raise ProtocolViolation(ErrorCode.FRAME_SIZE_ERROR, f"GOAWAY has {len(payload)} bytes")
    last, code = _GOAWAY.unpack_from(payload)
    return last & STREAM_MASK, code, payload[_GOAWAY.size :].decode(errors="replace")


def without_padding(flags: int, payload: bytes) -> bytes:
    """Strips padding and priority from a DATA or HEADERS payload. Raises ValueError."""
    if not flags & (PADDED | PRIORITY):
        return payload
    start, end = 0, len(payload)
    if flags & PADDED:
        if not payload:
            raise ValueError("a padded frame is empty")
        start, end = 1, end - payload[0]
    if flags & PRIORITY:
        start += 5
    if start > end:
        raise ValueError("a frame is shorter than its padding")
    return payload[start:end]
