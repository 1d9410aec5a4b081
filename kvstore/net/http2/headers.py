"""Encodes and decodes HTTP/2 header blocks (HPACK, RFC 7541), and the headers that gRPC uses.

The encoder writes only literals that leave the dynamic table unchanged, and the peer is told to
keep that table empty too. So the same bytes always decode to the same headers, and decoded
blocks can be cached. Individual fields are cached as well, because many blocks differ in only
one field, such as a timeout or a trace id.

A peer that announces a smaller table than the default expects a table size update at the start
of the next block (RFC 7541, 4.2). So every block that opens a request or a response begins with
a one-byte size update.
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from http import HTTPStatus
from typing import Final, cast
from urllib.parse import quote, unquote

from hpack import Decoder
from hpack.exceptions import HPACKError, OversizedHeaderListError

from kvstore.cluster.levels import RELEASE
from kvstore.net.http2.frames import ErrorCode, ProtocolViolation

Headers = tuple[tuple[str, str], ...]

BLOCK_BYTES_MAX: Final = 16 << 10
"""The size limit of a header block. A larger block fails its call."""
READ_BYTES_MAX: Final = 4 * BLOCK_BYTES_MAX
"""Headers are not read beyond this size, encoded or decoded."""
_CACHED_BYTES_MAX: Final = 1 << 10
_TIMEOUT_UNITS: Final = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_TIMEOUT_DIGITS_MAX: Final = 8
_DETAILS_BYTES_MAX: Final = 2048
"""The size limit of an error message. Percent-encoding at most triples this, which is still far
below a receiver's limit."""
_GRPC_TYPES: Final = frozenset({"application/grpc", "application/grpc+proto"})
_MESSAGE_SAFE: Final = " !#$&'()*+,/:;=?@[]"
NO_TABLE: Final = b"\x20"
"""A size update that sets the dynamic table to 0 bytes."""
_INDEXED: Final = 0x80
_INCREMENTAL: Final = 0x40
_SIZE_UPDATE_MASK: Final = 0xE0
_CONTINUED: Final = 0x80
_SHORT_LENGTH: Final = 0x7F
_STATUS_200: Final = b"\x88"
"""The header ":status: 200", as an index into the static table."""


class HeadersTooLarge(ValueError):
    """Headers exceed a limit. Their call fails, but the connection stays open (RFC
    9113, 10.5.1)."""

    def __init__(self) -> None:
        super().__init__(
            f"the headers are too large: the limit is {BLOCK_BYTES_MAX} bytes,"
            f" and {READ_BYTES_MAX} after decompression"
        )


def encode(headers: Iterable[tuple[str, str]]) -> bytes:
    """Encodes `headers` as an HPACK block of literals, which leaves the dynamic table unchanged."""
    parts: list[bytes] = []
    for name, value in headers:
        parts += (b"\0", _string(name.encode("ascii")), _string(value.encode()))
    return b"".join(parts)


def _string(data: bytes) -> bytes:
    """Encodes a string literal: its length as an integer with a 7-bit prefix, then the bytes."""
    length = len(data)
    if length < 0x7F:
        return bytes((length,)) + data
    prefix = bytearray((0x7F,))
    length -= 0x7F
    while length >= 0x80:
        prefix.append(0x80 | length & 0x7F)
        length >>= 7
    prefix.append(length)
    return bytes(prefix) + data


def decode(block: bytes) -> Mapping[str, str]:
    """Decodes an HPACK block that does not use the dynamic table. If a name is repeated, the last
    value wins. Raises HeadersTooLarge or ProtocolViolation."""
    if len(block) <= _CACHED_BYTES_MAX:
        return _decode_cached(block)
    if len(block) > BLOCK_BYTES_MAX:
        raise HeadersTooLarge
    return _decode_without_table(block)


def _decode_without_table(block: bytes) -> Mapping[str, str]:
    decoder = Decoder(max_header_list_size=READ_BYTES_MAX)
    decoder.max_allowed_table_size = 0
    decoder.header_table_size = 0
    return _decode_with(decoder, block)


_decode_field: Final = lru_cache(maxsize=4096)(_decode_without_table)


@lru_cache(maxsize=4096)
def _decode_cached(block: bytes) -> Mapping[str, str]:
    fields = _split_fields(block)
    if fields is None:
        return _decode_without_table(block)
    headers: dict[str, str] = {}
    for field in fields:
        headers.update(_decode_field(field))
    return headers


def _split_fields(block: bytes) -> list[bytes] | None:
    """Splits an HPACK block into its encoded fields (RFC 7541, 6).

    Skips a leading NO_TABLE, the size update that sets the dynamic table to 0 bytes.
    Returns None if the block is truncated, contains any other size update, or contains a
    string whose length needs more than one byte.
    """
    fields: list[bytes] = []
    start = int(block.startswith(NO_TABLE))
    try:
        while start < len(block):
            first, end = block[start], start + 1
            if first < _INDEXED:
                if first & _SIZE_UPDATE_MASK == NO_TABLE[0]:
                    return None
                index_max = 0x3F if first & _INCREMENTAL else 0x0F
                name_index = first & index_max
                if name_index == index_max:  # the index continues in the next byte
                    if block[end] & _CONTINUED:
                        return None
                    end += 1
                for _ in range(1 if name_index else 2):  # the name, unless indexed, and the value
                    length = block[end] & _SHORT_LENGTH
                    if length == _SHORT_LENGTH:
                        return None
                    end += 1 + length
            fields.append(block[start:end])
            start = end
    except IndexError:
        return None
    return fields


def _decode_with(decoder: Decoder, block: bytes) -> Mapping[str, str]:
    """Decodes a block with `decoder`. HTTP allows any bytes in a value; bad UTF-8 is replaced."""
    try:
        pairs = cast("Iterable[tuple[bytes, bytes]]", decoder.decode(block, raw=True))
    except OversizedHeaderListError:
        raise HeadersTooLarge from None
    except HPACKError as problem:
        raise ProtocolViolation(
            ErrorCode.COMPRESSION_ERROR, f"headers cannot be read: {problem}"
        ) from problem
    return {name.decode("latin-1"): value.decode(errors="replace") for name, value in pairs}


class HeaderBlockReader:
    """Decodes the header blocks of one client, in order. A client may use the dynamic table until
    it acknowledges that the table's size is 0 (RFC 7541, 4.2)."""

    def __init__(self) -> None:
        self._decoder: Decoder | None = Decoder(max_header_list_size=READ_BYTES_MAX)

    def read(self, block: bytes) -> Mapping[str, str]:
        """Decodes the next block. Raises HeadersTooLarge or ProtocolViolation."""
        # If a block is not fully decoded, the table is lost, and later references to it fail.
        decoder, self._decoder = self._decoder, None
        if decoder is None or block.startswith(NO_TABLE) or len(block) > READ_BYTES_MAX:
            return decode(block)
        headers = _decode_with(decoder, block)
        self._decoder = decoder
        if len(block) > BLOCK_BYTES_MAX:
            raise HeadersTooLarge
        return headers


@lru_cache(maxsize=1024)
def request_block(
    method: str, authority: str, timeout_ms: int | None, more: Headers = (), scheme: str = "http"
) -> bytes:
    """Returns the header block that opens a call of `method`, "/package.Service/Method"."""
    headers = [
        (":method", "POST"),
        (":scheme", scheme),
        (":path", method),
        (":authority", authority),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
    ]
    if "user-agent" not in dict(more):
        headers.append(("user-agent", f"kvstore/{RELEASE}"))
    if timeout_ms is not None:
        headers.append(("grpc-timeout", _timeout(timeout_ms)))
    headers += more
    return NO_TABLE + encode(headers)


def _timeout(timeout_ms: int) -> str:
    if timeout_ms < 10**_TIMEOUT_DIGITS_MAX:
        return f"{timeout_ms}m"
    return f"{min(timeout_ms // 1000, 10**_TIMEOUT_DIGITS_MAX - 1)}S"


def timeout_s(headers: Mapping[str, str]) -> float | None:
    """Returns the call's timeout in seconds, if it has one. Raises ValueError if malformed."""
    text = headers.get("grpc-timeout")
    return None if text is None else _parse_timeout_s(text)


@lru_cache(maxsize=1024)
def _parse_timeout_s(text: str) -> float:
    digits, unit = text[:-1], _TIMEOUT_UNITS.get(text[-1:])
    if unit is None or not (digits.isascii() and digits.isdigit()):
        raise ValueError(f"grpc-timeout is {text!r}")
    if len(digits) > _TIMEOUT_DIGITS_MAX:
        raise ValueError(f"grpc-timeout is {text!r}")
    return int(digits) * unit


def is_grpc(content_type: str) -> bool:
    """Returns whether the content type is gRPC with Protocol Buffers. gRPC-Web is not."""
    return content_type.partition(";")[0].strip().lower() in _GRPC_TYPES


_CONTENT_TYPE: Final = encode([("content-type", "application/grpc")])
RESPONSE_BLOCK: Final = NO_TABLE + _STATUS_200 + _CONTENT_TYPE
OK_TRAILERS: Final = encode([("grpc-status", "0")])


def error_trailers(code: int, details: str, metadata: Iterable[tuple[str, str]] = ()) -> bytes:
    """Returns the trailers of a failed call."""
    text = quote(details.encode(errors="replace")[:_DETAILS_BYTES_MAX], safe=_MESSAGE_SAFE)
    return encode([("grpc-status", str(code)), ("grpc-message", text), *metadata])


def error_response(
    code: int,
    details: str,
    metadata: Iterable[tuple[str, str]] = (),
    status: HTTPStatus = HTTPStatus.OK,
) -> bytes:
    """Returns the single header block for a call that failed before sending any response."""
    head = RESPONSE_BLOCK
    if status is not HTTPStatus.OK:
        head = NO_TABLE + encode([(":status", str(status.value))]) + _CONTENT_TYPE
    return head + error_trailers(code, details, metadata)


def details_of(headers: Mapping[str, str]) -> str:
    """Returns the error message in the trailers."""
    text = headers.get("grpc-message")
    return unquote(text, errors="replace") if text else ""
