"""The encoding of a scan request for one partition, and of the page that it returns.

```
request    u8 format = 1 | u8 flags (1: keys only) | u32 limit (0: none) | u32 bytes max
           list [start, end]
           u8 format = 2 | u8 flags (1: keys only, 2: reverse, 4: count, 8: sizes, 16: pattern)
           u32 limit | u32 bytes max | u8 view action | u64 view | list [start, end, key pattern]
page       u8 format = 1 | u8 more | list of keys | list of records (empty when keys only)
           u8 format = 2 | u8 more | u64 revision | u64 count | list of keys | list of records
pattern    u32 offset | glob
size       u32 length of the value | u8 has a TTL; replaces each record in a scan of sizes
```

A `view` is a snapshot that the node keeps open for the scan. An absent `end` means no upper bound.
`more` says that the page ended before the range did. Format 1 is used whenever it suffices.

With a pattern (parsing/glob.py), the limits apply to the keys that the node examines. The page has
those that match. A page with `more` ends with the last key that was examined, so that the next page
can begin there; if that key does not match, its record is empty. Patterns need feature level 10.

A consistent scan is a series of short reads of one view. A stream would tie the scan to one
connection and one pace. The client chooses the view's id, so a retried request finds the same view.
Each page carries the view's revision, and the client compares them: a scan never mixes two moments.
"""

import re
from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import IntEnum, unique
from itertools import accumulate
from math import ceil, sqrt
from struct import Struct, unpack
from typing import Final

from kvstore.codec.byteslist import (
    CodecError,
    decode_list,
    decode_optional_list,
    encode_list,
    encode_optional_list,
)
from kvstore.codec.record import HEADER_BYTES, record_expiry_ms
from kvstore.parsing.glob import PATTERN_BYTES_MAX, KeyPattern, parse_glob

SCAN_FORMAT: Final = 1
WIDE_SCAN_FORMAT: Final = 2
MATCHING_KEYS_MAX: Final = 512
MATCHING_BYTES_MAX: Final = 128 << 10
MATCHING_STEPS_MAX: Final = 200_000
"""The most keys and bytes that a page with a pattern examines, and the most comparisons of bytes.
Such pages follow each other without a pause, so each must take well under a millisecond."""
_FIRST_WORD: Final = rb"(?s)[^A-Za-z0-9\x80-\xff]*[A-Za-z0-9\x80-\xff]++."
_WIDE: Final = bytes((WIDE_SCAN_FORMAT,))
_KEYS_ONLY: Final = 1
_REVERSE: Final = 2
_COUNT: Final = 4
_SIZES: Final = 8
_PATTERN: Final = 16
_OFFSET: Final = Struct("<I")
_SIZE: Final = Struct("<I?")
_REQUEST: Final = Struct("<BBII")
_WIDE_REQUEST: Final = Struct("<BBIIBQ")
_PAGE: Final = Struct("<BB")
_WIDE_PAGE: Final = Struct("<BBQQ")
_EMPTY_PAGE: Final = _PAGE.pack(SCAN_FORMAT, False) + 2 * encode_list([])
"""What most partitions return for a short listing."""


@unique
class ViewAction(IntEnum):
    """How a scan uses a view, a snapshot kept open for it. The values are sent over the wire."""

    NONE = 0
    """Reads the current state, linearizably, without a view."""
    OPEN = 1
    """Opens a view of the range, linearizable as of that moment, and reads from it. If a view with
    that number is already open, reads from it instead."""
    READ = 2
    """Reads from an open view."""
    KEEP = 3
    """Keeps the view alive without reading."""
    CLOSE = 4
    """Closes the view without reading."""


_VIEW_ACTIONS: Final = tuple(ViewAction)


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Scan:
    """A request for the keys with start ≤ key < end in one partition, in byte order."""

    start: bytes
    end: bytes | None
    """The exclusive upper bound, or None for no bound."""
    limit: int
    """The maximum number of keys, or 0 if only `bytes_max` limits the page."""
    bytes_max: int
    """The limit on the total size of a page's keys and records. One key is always allowed."""
    keys_only: bool = False
    reverse: bool = False
    """Whether to scan from the last key of the range down to the first."""
    count: bool = False
    """Whether to count the keys instead of returning them."""
    view_action: ViewAction = ViewAction.NONE
    view: int = 0
    """The view's id, which the caller picks randomly and uses in all partitions of one scan."""
    sizes: bool = False
    """Whether to return the size of each record in its place."""
    pattern: KeyPattern | None = None

    def __init__(
        self,
        start: bytes,
        end: bytes | None,
        limit: int,
        bytes_max: int,
        keys_only: bool = False,
        reverse: bool = False,
        count: bool = False,
        view_action: ViewAction = ViewAction.NONE,
        view: int = 0,
        sizes: bool = False,
        pattern: KeyPattern | None = None,
    ) -> None:
        self.start = start
        self.end = end
        self.limit = limit
        self.bytes_max = bytes_max
        self.keys_only = keys_only
        self.reverse = reverse
        self.count = count
        self.view_action = view_action
        self.view = view
        self.sizes = sizes
        self.pattern = pattern


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class Page:
    """One page of a scan's result. `records` has the stored records, or is empty if keys only."""

    keys: Sequence[bytes]
    """The page's keys. A counting scan returns only the last one, where the next page resumes."""
    records: Sequence[bytes]
    more: bool
    """Whether there may be more keys beyond the last one."""
    revision: int = 0
    """The partition's revision in the view, or 0 without a view or before the first write."""
    count: int = 0
    """The number of keys that a counting scan counted."""

    def __init__(
        self,
        keys: Sequence[bytes],
        records: Sequence[bytes],
        more: bool,
        revision: int = 0,
        count: int = 0,
    ) -> None:
        self.keys = keys
        self.records = records
        self.more = more
        self.revision = revision
        self.count = count


def encode_scan(scan: Scan) -> bytes:
    """Encodes a scan request in the lowest format that can represent it."""
    flags = (
        (_KEYS_ONLY if scan.keys_only else 0)
        | (_REVERSE if scan.reverse else 0)
        | (_COUNT if scan.count else 0)
        | (_SIZES if scan.sizes else 0)
        | (0 if scan.pattern is None else _PATTERN)
    )
    if flags & ~_KEYS_ONLY or scan.view_action or scan.view:
        action, view = scan.view_action, scan.view
        header = _WIDE_REQUEST.pack(
            WIDE_SCAN_FORMAT, flags, scan.limit, scan.bytes_max, action, view
        )
    else:
        header = _REQUEST.pack(SCAN_FORMAT, flags, scan.limit, scan.bytes_max)
    if scan.pattern is not None:
        return header + encode_optional_list(
            (scan.start, scan.end, *fields_of_pattern(scan.pattern))
        )
    return header + encode_optional_list((scan.start, scan.end))


def decode_scan(data: bytes) -> Scan:
    """Decodes a scan request. Raises CodecError if `data` is malformed."""
    is_wide = data[:1] == _WIDE
    header = _WIDE_REQUEST if is_wide else _REQUEST
    if len(data) < header.size or not (is_wide or data[0] == SCAN_FORMAT):
        formats = f"{SCAN_FORMAT} or {WIDE_SCAN_FORMAT}"
        raise CodecError(f"{len(data)} bytes are not a scan of format {formats}")
    _format, flags, limit, bytes_max, *of_view = header.unpack_from(data)
    action, view = of_view or (0, 0)
    fields = 3 if flags & _PATTERN else 2
    bounds, position = decode_optional_list(data, header.size, fields)
    known = _KEYS_ONLY | _REVERSE | _COUNT | _SIZES | _PATTERN if is_wide else _KEYS_ONLY
    if len(bounds) != fields or bounds[0] is None or position != len(data) or flags & ~known:
        raise CodecError("a scan has a start, an end and known flags")
    if action >= len(_VIEW_ACTIONS) or (is_wide and not (flags & ~_KEYS_ONLY or action or view)):
        raise CodecError(
            f"a scan of format {WIDE_SCAN_FORMAT} needs a valid option that format 1 lacks"
        )
    return Scan(
        bounds[0],
        bounds[1],
        limit,
        bytes_max,
        bool(flags & _KEYS_ONLY),
        bool(flags & _REVERSE),
        bool(flags & _COUNT),
        _VIEW_ACTIONS[action],
        view,
        bool(flags & _SIZES),
        pattern_in_fields(bounds[2:]) if flags & _PATTERN else None,
    )


def encode_page(page: Page) -> bytes:
    """Encodes a page in the lowest format that can represent it."""
    if not (page.keys or page.more or page.revision or page.count):
        return _EMPTY_PAGE
    if page.revision or page.count:
        header = _WIDE_PAGE.pack(WIDE_SCAN_FORMAT, page.more, page.revision, page.count)
    else:
        header = _PAGE.pack(SCAN_FORMAT, page.more)
    return b"".join((header, encode_list(page.keys), encode_list(page.records)))


def decode_page(data: bytes) -> Page:
    """Decodes a page. Raises CodecError if `data` is malformed."""
    if data == _EMPTY_PAGE:
        return Page([], [], False)
    is_wide = data[:1] == _WIDE
    header = _WIDE_PAGE if is_wide else _PAGE
    if len(data) < header.size or not (is_wide or data[0] == SCAN_FORMAT) or data[1] > 1:
        formats = f"{SCAN_FORMAT} or {WIDE_SCAN_FORMAT}"
        raise CodecError(f"{len(data)} bytes are not a page of format {formats}")
    revision, count = header.unpack_from(data)[2:] if is_wide else (0, 0)
    if is_wide and not (revision or count):
        raise CodecError(f"a page of format {WIDE_SCAN_FORMAT} needs a revision or a count")
    keys, position = decode_list(data, header.size)
    records, position = decode_list(data, position)
    if position != len(data) or (records and len(records) != len(keys)):
        raise CodecError("a page's lists differ in length or are followed by more bytes")
    return Page(keys, records, bool(data[1]), revision, count)


def without_pattern(scan: Scan) -> Scan:
    """Returns the scan whose page `matching_page` needs."""
    limit = min(scan.limit or MATCHING_KEYS_MAX, MATCHING_KEYS_MAX)
    bytes_max, keys_only = min(scan.bytes_max, MATCHING_BYTES_MAX), scan.keys_only or scan.count
    return replace(
        scan, pattern=None, limit=limit, bytes_max=bytes_max, count=False, keys_only=keys_only
    )


def matching_page(page: Page, pattern: KeyPattern, *, counts: bool) -> Page:
    """Returns the rows of `page` that match `pattern`, or their number if `counts`.

    The result ends earlier than `page` if matching all keys could take too long.
    """
    glob, keys = parse_glob(pattern.glob), page.keys
    if glob.steps_per_byte:
        totals = list(accumulate(map(len, keys)))
        keys = keys[: max(1, bisect_right(totals, MATCHING_STEPS_MAX // glob.steps_per_byte))]
    matches, offset, more = glob.matches, pattern.offset, page.more or len(keys) < len(page.keys)
    found = [at for at, key in enumerate(keys) if matches(key, offset)]
    if counts:
        return Page(keys[-1:] if more else (), (), more, page.revision, len(found))
    matching = [keys[at] for at in found]
    records = [page.records[at] for at in found] if page.records else []
    if more and found[-1:] != [len(keys) - 1]:
        matching.append(keys[-1])
        records += [b""] if page.records else []
    return Page(matching, records, more, page.revision)


def pack_sizes(records: Sequence[bytes]) -> list[bytes]:
    """Returns what stands for the stored `records` in a scan of sizes."""
    return [_SIZE.pack(len(each) - HEADER_BYTES, record_expiry_ms(each)) for each in records]


def unpack_sizes(sizes: Sequence[bytes]) -> tuple[Sequence[int], bytes]:
    """Returns the lengths of the values in a page of sizes, and for each 1 if it has a TTL or 0."""
    joined = b"".join(sizes)
    return unpack("<" + "Ix" * len(sizes), joined), joined[_SIZE.size - 1 :: _SIZE.size]


def keys_read(data: bytes, at: int) -> int:
    """Returns how many keys the encoded page at the offset `at` lists, or has counted."""
    if data[at] == SCAN_FORMAT:
        return int.from_bytes(data[at + _PAGE.size : at + _PAGE.size + 4], "little")
    listed = data[at + _WIDE_PAGE.size : at + _WIDE_PAGE.size + 4]
    return _WIDE_PAGE.unpack_from(data, at)[3] or int.from_bytes(listed, "little")


def prefix_of(scan: Scan) -> bytes:
    """Returns the prefix that the keys of `scan` share. All pages of a prefix give the same."""
    end = scan.end or b""
    if end and end[-1] and scan.start.startswith(before := end[:-1] + bytes((end[-1] - 1,))):
        return before
    return end[: common_prefix_length(scan.start, end)]


def common_prefix_length(one: bytes, other: bytes) -> int:
    """Returns the number of leading bytes that two keys have in common."""
    size = min(len(one), len(other))
    difference = int.from_bytes(one[:size]) ^ int.from_bytes(other[:size])
    return size - (difference.bit_length() + 7) // 8


def limit_per_partition(limit: int, partitions: int) -> int:
    """Returns how many rows to read from each of `partitions`, to find the first `limit` of all.

    Hashing rarely gives a partition more than three standard deviations above its share.
    """
    share = limit / partitions
    return ceil(share + 3 * sqrt(share)) + 1


def prefix_end(prefix: bytes) -> bytes | None:
    """Returns the smallest key above all keys that start with `prefix`, or None if none exists."""
    stripped = prefix.rstrip(b"\xff")
    return stripped[:-1] + bytes((stripped[-1] + 1,)) if stripped else None


def is_whole_bound(prefix: bytes, bound: bytes) -> bool:
    """Returns whether `bound` is plainly a whole key, and not meant to be relative to `prefix`.

    A whole key shares the first word of the prefix and its separator, as "log/" of "log/2026/".
    """
    if not bound or bound.startswith(prefix) or bound == prefix_end(prefix):
        return True
    word = re.match(_FIRST_WORD, prefix)
    return word is not None and bound.startswith(word[0])


def fields_of_pattern(pattern: KeyPattern | None) -> list[bytes]:
    """Returns the fields to add to a list of a request or cursor: one for a pattern, or none."""
    return [] if pattern is None else [_OFFSET.pack(pattern.offset) + pattern.glob]


def pattern_in_fields(fields: list[bytes | None]) -> KeyPattern | None:
    """Decodes the result of `fields_of_pattern`. Raises CodecError."""
    if not fields:
        return None
    data = fields[0] or b""
    if len(fields) > 1 or not 0 < len(data) - _OFFSET.size <= PATTERN_BYTES_MAX:
        raise CodecError(f"a pattern has an offset, and 1 to {PATTERN_BYTES_MAX} bytes")
    return KeyPattern(data[_OFFSET.size :], _OFFSET.unpack_from(data)[0])
