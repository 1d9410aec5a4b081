"""Minimal copies of the encodings that short_call.py needs.

They are reimplemented here because the usual libraries load slowly. Tests check that the CLI's
fast path, which uses them, gives the same results as the full client.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from struct import Struct, pack, unpack_from

TYPE_CHECKING = False  # see kvstore/cli/fast/run.py
if TYPE_CHECKING:
    from typing import Any, Final

# As in kvstore/codec: command, change, results, record and byteslist.
COMMAND: Final = Struct("<BBHI16sQQQQ")
TIMED: Final = 1
KNOWS_INTENTS: Final = 2
RESULT: Final = Struct("<BBBIQ")
REFUSAL: Final = Struct("<BBQ")
OPERATION_RESULT: Final = Struct("<BqB")
RECORD: Final = Struct("<BQQQQ")
PUT: Final = 1
DELETE: Final = 2
CHANGE: Final = 3
DONE: Final = 0
CONDITION_FAILED: Final = 1
ABSENT: Final = 6
_NO_STRING: Final = 0xFFFFFFFF

RecordTuple = tuple[bytes, int, int, int, int]
"""A record: value, version, create revision, mod revision and expiry."""


class SingleWrite:
    """A put or delete with its options."""

    def __init__(self, action: int, value: bytes = b"") -> None:
        self.action = action
        self.value = value
        self.if_absent = False
        self.if_revision: int | None = None
        self.if_value: bytes | None = None
        self.ttl_ms = 0
        self.returns_previous = False

    def encoded(self) -> tuple[int, bytes]:
        """Returns the kind and the encoded argument of the operation."""
        options, parts = self.if_absent | self.returns_previous << 4, b""
        if self.if_revision is not None:
            options |= 2
            parts += pack("<Q", self.if_revision)
        if self.if_value is not None:
            options |= 4
            parts += pack("<I", len(self.if_value)) + self.if_value
        if self.ttl_ms:
            options |= 8
            parts += pack("<Q", self.ttl_ms)
        if not options:
            return self.action, self.value
        return CHANGE, bytes((self.action, options)) + parts + self.value


def decode_record(record: bytes) -> RecordTuple:
    """Decodes a stored record."""
    _format, version, created, modified, expiry_ms = RECORD.unpack_from(record)
    return record[RECORD.size :], version, created, modified, expiry_ms


def encode_list(strings: Sequence[bytes]) -> bytes:
    """Encodes a list of byte strings."""
    return pack(f"<{1 + len(strings)}I", len(strings), *map(len, strings)) + b"".join(strings)


def decode_list(data: bytes) -> Iterator[bytes | None]:
    """Decodes a list of byte strings, yielding None for an absent one."""
    (count,) = unpack_from("<I", data)
    at = 4 + 4 * count
    for length in unpack_from(f"<{count}I", data, 4):
        if length == _NO_STRING:
            yield None
        else:
            yield data[at : at + length]
            at += length


def encode_headers(method: str, scheme: str, authority: str, token: str = "") -> bytes:
    """Encodes a call's headers as HPACK literals, without a dynamic table
    (net/http2/headers.py)."""
    headers = {
        ":method": "POST",
        ":scheme": scheme,
        ":path": method,
        ":authority": authority,
        "te": "trailers",
        "content-type": "application/grpc",
    }
    if token:
        headers["authorization"] = f"Bearer {token}"
    literals = (b"\0" + _literal(name) + _literal(value) for name, value in headers.items())
    return b"\x20" + b"".join(literals)


def _literal(text: str) -> bytes:
    """Encodes a length-prefixed HPACK string."""
    data = text.encode()
    length = len(data)
    return (bytes((length,)) if length < 0x7F else b"\x7f" + varint(length - 0x7F)) + data


# --- Protocol Buffers: varint, double and length-delimited fields


def varint(number: int) -> bytes:
    """Encodes `number` as a protobuf varint."""
    data = bytearray()
    while number > 0x7F:
        data.append(number & 0x7F | 0x80)
        number >>= 7
    data.append(number)
    return bytes(data)


def field(number: int, data: bytes) -> bytes:
    """Encodes `data` as the length-delimited protobuf field `number`."""
    return bytes((number << 3 | 2,)) + varint(len(data)) + data


def fields(message: bytes, wanted: int) -> Iterator[Any]:
    """Yields the values of field number `wanted` in a protobuf message, as numbers or bytes."""
    at = 0
    while at < len(message):
        tag, at = _decode_varint(message, at)
        if tag & 7 == 1:
            number, at = unpack_from("<d", message, at)[0], at + 8
        else:
            number, at = _decode_varint(message, at)
        is_text = tag & 7 == 2
        if tag >> 3 == wanted:
            yield message[at : at + number] if is_text else number
        at += number if is_text else 0


def _decode_varint(message: bytes, at: int) -> tuple[int, int]:
    number = shift = 0
    while True:
        byte = message[at]
        number |= (byte & 0x7F) << shift
        at += 1
        if byte < 0x80:
            return number, at
        shift += 7
