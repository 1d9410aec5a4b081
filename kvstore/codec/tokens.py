"""Text that callers keep and hand back: cursors of scans and watches, and session tokens.

```
text       base64 (URL alphabet, no padding) of: body | u32 CRC32C of the body      little-endian

cursor     u8 format = 1 | u8 flags (1: reverse) | list [cluster id, start, end, last key]
pinned     u8 format = 2 | u8 flags | list | u64 view | u32 n | n × (u32 partition | u64 revision)
watch      u8 format = 3 | u8 flags = 0 | list [cluster id, start, end, covered]
           u32 n | n × (u32 partition | u64 revision)
session    u8 format = 1 | u8 n | n bytes cluster id | u32 m | m × (u32 partition | u64 index)
```

A cursor says where a scan over all partitions stands. An absent `end` means: to the last key; an
absent last key: the scan has given none yet. A pinned cursor is of a consistent scan, and goes on
in the views that it reads from.

The cursor of a watch says how far it has come in each partition. `covered` is there while its
snapshot is under way: that has come to this key, as of these revisions.

A session token says what a client has seen, for another client to go on from. It is no secret and
no proof of anything: who is given one has to ask the partitions whether it can be true
(`client/dispatch/tokens.py`).

The checksum tells text that was cut, changed or mixed up, whatever it happens to say.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from dataclasses import dataclass, field
from struct import Struct, error
from typing import Final

import google_crc32c

from kvstore.codec.byteslist import CodecError, decode_optional_list, encode_optional_list

CURSOR_FORMAT: Final = 1
PINNED_CURSOR_FORMAT: Final = 2
WATCH_CURSOR_FORMAT: Final = 3
CURSOR_CHARACTERS_MAX: Final = 64 << 10
TOKEN_FORMAT: Final = 1
TOKEN_CHARS_MAX: Final = 1 << 20
"""More than the partitions of any cluster take."""
_REVERSE: Final = 1
_HEADER: Final = Struct("<BB")
_U32: Final = Struct("<I")
_VIEW: Final = Struct("<QI")
_PAIR: Final = Struct("<IQ")


@dataclass(frozen=True, slots=True)
class Cursor:
    """A scan of start ≤ key < end that has come to `last`."""

    cluster_id: str
    """Empty while the scan has not begun."""
    start: bytes
    end: bytes | None
    """None: to the last key."""
    reverse: bool
    last: bytes | None
    """The key that was given last; None: none."""
    view: int = 0
    """The view's number, if it is a consistent scan that is pinned; else 0."""
    revisions: Mapping[int, int] = field(default_factory=dict)
    """By partition, as of which the view is."""


@dataclass(frozen=True, slots=True)
class WatchCursor:
    """A watch of start ≤ key < end."""

    cluster_id: str
    """Empty while it has not begun."""
    start: bytes
    end: bytes | None
    """None: to the last key."""
    covered: bytes | None = None
    """The last key that its snapshot has given, as of `revisions`; empty: none yet; None: it has no
    snapshot, or has given all of it."""
    revisions: Mapping[int, int] = field(default_factory=dict)
    """By partition, up to which it has given every change; empty while it has not begun."""


def encode_cursor(cursor: Cursor) -> str:
    """`cursor` as text."""
    fields = (cursor.cluster_id.encode(), cursor.start, cursor.end, cursor.last)
    number = PINNED_CURSOR_FORMAT if cursor.view else CURSOR_FORMAT
    header = _HEADER.pack(number, _REVERSE if cursor.reverse else 0)
    body = header + encode_optional_list(fields)
    if cursor.view:
        body += _VIEW.pack(cursor.view, len(cursor.revisions)) + _pairs(cursor.revisions)
    return _seal(body)


def decode_cursor(text: str) -> Cursor:
    """The cursor in `text`; raises CodecError that says what is wrong with it."""
    body = _unseal(text, "cursor", CURSOR_CHARACTERS_MAX)
    number, flags = _HEADER.unpack_from(body)
    if number == WATCH_CURSOR_FORMAT:
        raise CodecError("it is of a watch; only `watch` goes on there")
    if number not in (CURSOR_FORMAT, PINNED_CURSOR_FORMAT):
        raise CodecError(f"it is of format {number}, which this version does not know")
    fields, position = decode_optional_list(body, _HEADER.size)
    view, revisions = 0, dict[int, int]()
    try:
        if number == PINNED_CURSOR_FORMAT:
            view, count = _VIEW.unpack_from(body, position)
            revisions = _pairs_of(body[position + _VIEW.size :], count)
        elif position != len(body):
            raise ValueError("more bytes follow")
        cluster_id, start, end, last = fields
        if cluster_id is None or start is None or (last is not None and not cluster_id):
            raise ValueError("a field is missing")
        if flags & ~_REVERSE or bool(view) != (number == PINNED_CURSOR_FORMAT):
            raise ValueError("it has unknown flags, or no view")
        return Cursor(cluster_id.decode(), start, end, bool(flags), last, view, revisions)
    except (error, ValueError) as problem:
        raise CodecError("it does not follow its format") from problem


def encode_watch_cursor(cursor: WatchCursor) -> str:
    """`cursor` as text."""
    fields = (cursor.cluster_id.encode(), cursor.start, cursor.end, cursor.covered)
    header = _HEADER.pack(WATCH_CURSOR_FORMAT, 0)
    count = _U32.pack(len(cursor.revisions))
    return _seal(header + encode_optional_list(fields) + count + _pairs(cursor.revisions))


def decode_watch_cursor(text: str) -> WatchCursor:
    """The cursor in `text`; raises CodecError that says what is wrong with it."""
    body = _unseal(text, "cursor", CURSOR_CHARACTERS_MAX)
    number, flags = _HEADER.unpack_from(body)
    if number in (CURSOR_FORMAT, PINNED_CURSOR_FORMAT):
        raise CodecError("it is of a scan; only `scan` goes on there")
    if number != WATCH_CURSOR_FORMAT or flags:
        raise CodecError(f"it is of format {number}, {flags}, which this version does not know")
    fields, position = decode_optional_list(body, _HEADER.size)
    try:
        (count,) = _U32.unpack_from(body, position)
        revisions = _pairs_of(body[position + _U32.size :], count)
        cluster_id, start, end, covered = fields
        if not cluster_id or start is None or not revisions:
            raise ValueError("a field is missing")
        return WatchCursor(cluster_id.decode(), start, end, covered, revisions)
    except (error, ValueError) as problem:
        raise CodecError("it does not follow its format") from problem


def encode_session_token(cluster_id: str, indexes: Mapping[int, int]) -> str:
    """`indexes`, by partition, in the cluster with that id; it may be empty if there are none."""
    name = cluster_id.encode()
    header = _HEADER.pack(TOKEN_FORMAT, len(name))
    return _seal(header + name + _U32.pack(len(indexes)) + _pairs(indexes))


def decode_session_token(token: str) -> tuple[str, dict[int, int]]:
    """The cluster id, and the index of each partition; raises CodecError."""
    body = _unseal(token, "token", TOKEN_CHARS_MAX)
    token_format, length = _HEADER.unpack_from(body)
    if token_format != TOKEN_FORMAT:
        raise CodecError(f"it is of format {token_format}, which this version does not know")
    count_at = _HEADER.size + length
    try:
        (count,) = _U32.unpack_from(body, count_at)
        return body[_HEADER.size : count_at].decode(), _pairs_of(
            body[count_at + _U32.size :], count
        )
    except (error, ValueError) as problem:
        raise CodecError("it does not follow its format") from problem


def _pairs(numbers: Mapping[int, int]) -> bytes:
    """By partition, in rising order."""
    return b"".join([_PAIR.pack(*each) for each in sorted(numbers.items())])


def _pairs_of(data: bytes, count: int) -> dict[int, int]:
    numbers = dict(_PAIR.iter_unpack(data))
    if len(numbers) != count:
        raise ValueError(f"{len(numbers)} partitions, not {count}")
    return numbers


def _seal(body: bytes) -> str:
    data = body + _U32.pack(google_crc32c.value(body))
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode("ascii")


def _unseal(text: str, kind: str, characters_max: int) -> bytes:
    """The body, at least a header long; raises CodecError where `text` is no such `kind`."""
    if len(text) > characters_max:
        raise CodecError(f"it has {len(text)} characters; the limit is {characters_max}")
    try:
        encoded = text.encode("ascii")
        data = base64.b64decode(encoded + b"=" * (-len(encoded) % 4), b"-_", validate=True)
    except (UnicodeEncodeError, binascii.Error) as problem:
        raise CodecError(f"it is damaged, or no {kind} at all: it is not base64") from problem
    if base64.urlsafe_b64encode(data).rstrip(b"=") != encoded:
        raise CodecError("it is damaged: the last character says what it cannot")
    body, checksum = data[: -_U32.size], data[-_U32.size :]
    if len(body) < _HEADER.size or _U32.unpack(checksum) != (google_crc32c.value(body),):
        raise CodecError(f"it is damaged, or no {kind} at all: its checksum does not match")
    return body
