"""Opaque strings that callers keep and pass back: scan cursors, watch cursors and session tokens.

```
text       base64 (URL alphabet, no padding) of: body | u32 CRC32C of the body      little-endian

cursor     u8 format = 1 | u8 flags (1: reverse, 2: one level)
           list [cluster id, start, end, last key, key pattern]
pinned     u8 format = 2 | u8 flags | list | u64 view | u32 n | n × (u32 partition | u64 revision)
watch      u8 format = 3 | u8 flags = 0 | list [cluster id, start, end, covered, key pattern]
           u32 n | n × (u32 partition | u64 revision)
session    u8 format = 1 | u8 n | n bytes cluster id | u32 m | m × (u32 partition | u64 index)
```

A scan cursor records the position of a scan over all partitions. An absent `end` means no upper
bound, and an absent last key means that no key has been returned yet. A pinned cursor belongs to a
consistent scan, and resumes in the same per-partition snapshots. Only the cursors of a scan or
watch with a pattern (scan.py) have the last field.

A watch cursor records the watch's progress in each partition. During the watch's initial scan,
`covered` is the last key returned; the keys up to it are current as of the cursor's revisions.

A session token records what a client has seen, so that another client can continue from there. It
is neither secret nor authenticated: the recipient must check with the partitions that it is
plausible (`client/dispatch/tokens.py`).

The checksum detects strings that were truncated, altered or mixed up.
"""

import base64
import binascii
from collections.abc import Mapping
from dataclasses import dataclass, field
from struct import Struct, error
from typing import Final

import google_crc32c

from kvstore.codec.byteslist import CodecError, decode_optional_list, encode_optional_list
from kvstore.codec.scan import fields_of_pattern, pattern_in_fields
from kvstore.parsing.glob import KeyPattern

CURSOR_FORMAT: Final = 1
PINNED_CURSOR_FORMAT: Final = 2
WATCH_CURSOR_FORMAT: Final = 3
CURSOR_CHARACTERS_MAX: Final = 64 << 10
TOKEN_FORMAT: Final = 1
TOKEN_CHARS_MAX: Final = 1 << 20
"""The length limit of a token, which is enough for the partitions of any cluster."""
_REVERSE: Final = 1
_ONE_LEVEL: Final = 2
_HEADER: Final = Struct("<BB")
_U32: Final = Struct("<I")
_VIEW: Final = Struct("<QI")
_PAIR: Final = Struct("<IQ")


@dataclass(frozen=True, slots=True)
class Cursor:
    """The position of a scan of start ≤ key < end."""

    cluster_id: str
    """Empty until the scan has begun."""
    start: bytes
    end: bytes | None
    """The exclusive upper bound, or None for no bound."""
    reverse: bool
    last: bytes | None
    """The last key returned, or None if there is none yet."""
    view: int = 0
    """The view's id for a pinned consistent scan; otherwise 0."""
    revisions: Mapping[int, int] = field(default_factory=dict)
    """The view's revision in each partition."""
    is_one_level: bool = False
    """Whether the scan lists names up to a separator, which the caller must pass again."""
    pattern: KeyPattern | None = None


@dataclass(frozen=True, slots=True)
class WatchCursor:
    """The position of a watch of start ≤ key < end."""

    cluster_id: str
    """Empty until the watch has begun."""
    start: bytes
    end: bytes | None
    """The exclusive upper bound, or None for no bound."""
    covered: bytes | None = None
    """The last key returned by the initial scan, as of `revisions`. Empty if the scan has returned
    no key yet; None if there is no initial scan or it has finished."""
    revisions: Mapping[int, int] = field(default_factory=dict)
    """The revision up to which all changes were delivered, by partition. Empty before the start."""
    pattern: KeyPattern | None = None


def encode_cursor(cursor: Cursor) -> str:
    """Encodes a scan cursor as text."""
    fields = (
        cursor.cluster_id.encode(),
        cursor.start,
        cursor.end,
        cursor.last,
        *fields_of_pattern(cursor.pattern),
    )
    number = PINNED_CURSOR_FORMAT if cursor.view else CURSOR_FORMAT
    header = _HEADER.pack(number, _REVERSE * cursor.reverse | _ONE_LEVEL * cursor.is_one_level)
    body = header + encode_optional_list(fields)
    if cursor.view:
        body += _VIEW.pack(cursor.view, len(cursor.revisions)) + _encode_pairs(cursor.revisions)
    return _encode_text(body)


def decode_cursor(text: str) -> Cursor:
    """Decodes a scan cursor. Raises a CodecError that says what is wrong with `text`."""
    body = _decode_text(text, "cursor", CURSOR_CHARACTERS_MAX)
    number, flags = _HEADER.unpack_from(body)
    if number == WATCH_CURSOR_FORMAT:
        raise CodecError("it is a watch cursor, which only `watch` accepts")
    if number not in (CURSOR_FORMAT, PINNED_CURSOR_FORMAT):
        raise CodecError(f"it is of format {number}, which this version does not know")
    fields, position = decode_optional_list(body, _HEADER.size)
    view, revisions = 0, dict[int, int]()
    try:
        if number == PINNED_CURSOR_FORMAT:
            view, count = _VIEW.unpack_from(body, position)
            revisions = _decode_pairs(body[position + _VIEW.size :], count)
        elif position != len(body):
            raise ValueError("more bytes follow")
        cluster_id, start, end, last, *rest = fields
        if cluster_id is None or start is None or (last is not None and not cluster_id):
            raise ValueError("a field is missing")
        if flags & ~(_REVERSE | _ONE_LEVEL) or bool(view) != (number == PINNED_CURSOR_FORMAT):
            raise ValueError("it has unknown flags, or no view")
        reverse, is_one_level = bool(flags & _REVERSE), bool(flags & _ONE_LEVEL)
        return Cursor(
            cluster_id.decode(),
            start,
            end,
            reverse,
            last,
            view,
            revisions,
            is_one_level,
            pattern_in_fields(rest),
        )
    except (error, ValueError) as problem:
        raise CodecError("it does not follow its format") from problem


def encode_watch_cursor(cursor: WatchCursor) -> str:
    """Encodes a watch cursor as text."""
    fields = (
        cursor.cluster_id.encode(),
        cursor.start,
        cursor.end,
        cursor.covered,
        *fields_of_pattern(cursor.pattern),
    )
    header = _HEADER.pack(WATCH_CURSOR_FORMAT, 0)
    count = _U32.pack(len(cursor.revisions))
    return _encode_text(
        header + encode_optional_list(fields) + count + _encode_pairs(cursor.revisions)
    )


def decode_watch_cursor(text: str) -> WatchCursor:
    """Decodes a watch cursor. Raises a CodecError that says what is wrong with `text`."""
    body = _decode_text(text, "cursor", CURSOR_CHARACTERS_MAX)
    number, flags = _HEADER.unpack_from(body)
    if number in (CURSOR_FORMAT, PINNED_CURSOR_FORMAT):
        raise CodecError("it is a scan cursor, which only `scan` accepts")
    if number != WATCH_CURSOR_FORMAT or flags:
        raise CodecError(f"it is of format {number}, {flags}, which this version does not know")
    fields, position = decode_optional_list(body, _HEADER.size)
    try:
        (count,) = _U32.unpack_from(body, position)
        revisions = _decode_pairs(body[position + _U32.size :], count)
        cluster_id, start, end, covered, *rest = fields
        if not cluster_id or start is None or not revisions:
            raise ValueError("a field is missing")
        return WatchCursor(
            cluster_id.decode(), start, end, covered, revisions, pattern_in_fields(rest)
        )
    except (error, ValueError) as problem:
        raise CodecError("it does not follow its format") from problem


def encode_session_token(cluster_id: str, indexes: Mapping[int, int]) -> str:
    """Encodes a session token: the log index that a client has seen in each partition.
    `cluster_id` may be empty if `indexes` is empty."""
    name = cluster_id.encode()
    header = _HEADER.pack(TOKEN_FORMAT, len(name))
    return _encode_text(header + name + _U32.pack(len(indexes)) + _encode_pairs(indexes))


def decode_session_token(token: str) -> tuple[str, dict[int, int]]:
    """Returns a token's cluster id and its log index for each partition. Raises CodecError."""
    body = _decode_text(token, "token", TOKEN_CHARS_MAX)
    token_format, length = _HEADER.unpack_from(body)
    if token_format != TOKEN_FORMAT:
        raise CodecError(f"it is of format {token_format}, which this version does not know")
    count_at = _HEADER.size + length
    try:
        (count,) = _U32.unpack_from(body, count_at)
        return body[_HEADER.size : count_at].decode(), _decode_pairs(
            body[count_at + _U32.size :], count
        )
    except (error, ValueError) as problem:
        raise CodecError("it does not follow its format") from problem


def _encode_pairs(numbers: Mapping[int, int]) -> bytes:
    """Encodes (partition, number) pairs, sorted by partition."""
    return b"".join([_PAIR.pack(*each) for each in sorted(numbers.items())])


def _decode_pairs(data: bytes, count: int) -> dict[int, int]:
    numbers = dict(_PAIR.iter_unpack(data))
    if len(numbers) != count:
        raise ValueError(f"{len(numbers)} partitions, not {count}")
    return numbers


def _encode_text(body: bytes) -> str:
    data = body + _U32.pack(google_crc32c.value(body))
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def _decode_text(text: str, kind: str, characters_max: int) -> bytes:
    """Decodes the base64 `text`, verifies its checksum, and returns the bytes before it.

    The result is at least as long as a header. Raises CodecError if `text` is invalid.
    `kind` names what was expected, such as "cursor", for the error message.
    """
    if len(text) > characters_max:
        raise CodecError(f"it has {len(text)} characters; the limit is {characters_max}")
    try:
        encoded = text.encode("ascii")
        data = base64.b64decode(encoded + b"=" * (-len(encoded) % 4), b"-_", validate=True)
    except (UnicodeEncodeError, binascii.Error) as problem:
        raise CodecError(f"it is damaged, or no {kind} at all: it is not base64") from problem
    if base64.urlsafe_b64encode(data).rstrip(b"=") != encoded:
        raise CodecError("it is damaged: its last character is invalid")
    body, checksum = data[: -_U32.size], data[-_U32.size :]
    if len(body) < _HEADER.size or _U32.unpack(checksum) != (google_crc32c.value(body),):
        raise CodecError(f"it is damaged, or no {kind} at all: its checksum does not match")
    return body
