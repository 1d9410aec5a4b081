"""The key range and direction of a scan, count or range delete."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from kvstore.cluster.levels import SCAN_PATTERNS
from kvstore.codec.byteslist import CodecError
from kvstore.codec.routing import partition_for, routing_key
from kvstore.codec.scan import prefix_end
from kvstore.codec.tokens import Cursor, decode_cursor
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import (
    UNSET,
    as_bytes,
    checked_flag,
    checked_limit,
    optional_bytes,
)
from kvstore.parsing.glob import PATTERN_BYTES_MAX, KeyPattern, parse_glob


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class ScanRange:
    """The keys start ≤ key < end, in byte order; at most `limit` of them."""

    start: bytes
    end: bytes | None
    """The exclusive upper bound, or None for no bound."""
    limit: int | None = None
    keys_only: bool = False
    reverse: bool = False
    """Whether the order is descending."""
    separator: bytes = b""
    """If given, the keys that contain it from the offset `level_at` on are listed as one name."""
    level_at: int = 0
    pattern: KeyPattern | None = None
    """What the keys, or the names of a level, must also match."""

    def __init__(
        self,
        start: bytes,
        end: bytes | None,
        limit: int | None = None,
        keys_only: bool = False,
        reverse: bool = False,
        separator: bytes = b"",
        level_at: int = 0,
        pattern: KeyPattern | None = None,
    ) -> None:
        self.start = start
        self.end = end
        self.limit = limit
        self.keys_only = keys_only
        self.reverse = reverse
        self.separator = separator
        self.level_at = level_at
        self.pattern = pattern

    @property
    def is_empty(self) -> bool:
        """Whether the range cannot contain any key."""
        return self.limit == 0 or (self.end is not None and self.end <= self.start)

    def partitions(self, count: int) -> Sequence[int]:
        """Returns the partitions, out of `count`, that may have keys in this range.

        That is one partition if the range is a single key, or if all its keys share a hash tag.
        """
        if self.end == self.start + b"\0":
            return [partition_for(self.start, count)]
        tagged = self.start[: self.start.find(b"}") + 1]
        after = prefix_end(tagged)
        if routing_key(tagged) == tagged or after is None or self.end is None or self.end > after:
            return range(count)
        return [partition_for(tagged, count)]

    def name_of(self, key: bytes) -> bytes:
        """Returns `key` up to and including the first separator of its level, or all of `key`."""
        at = key.find(self.separator, self.level_at) if self.separator else -1
        return key if at < 0 else key[: at + len(self.separator)]

    def pattern_for_nodes(self, level: int) -> KeyPattern | None:
        """Returns the pattern, if the nodes of a cluster at feature `level` can apply it."""
        return None if self.separator or level < SCAN_PATTERNS else self.pattern

    def rest_after(self, key: bytes) -> ScanRange:
        """Returns the rest of the range after `key` and all keys of its name, in scan direction.

        The rest never exceeds the range, even if `key` comes from a forged cursor.
        """
        name, start, end, limit = self.name_of(key), self.start, self.end, self.limit
        if self.reverse:
            end = name if end is None else min(name, end)
        else:
            has_more_keys = self.separator and self.separator in name[self.level_at :]
            after = prefix_end(name) if has_more_keys else name + b"\0"
            start, limit = (start, 0) if after is None else (max(after, start), limit)
        return ScanRange(
            start,
            end,
            limit,
            self.keys_only,
            self.reverse,
            self.separator,
            self.level_at,
            self.pattern,
        )

    def cursor(self) -> Cursor:
        """Returns the cursor at the start of a scan of this range."""
        return Cursor(
            "",
            self.start,
            self.end,
            self.reverse,
            None,
            is_one_level=bool(self.separator),
            pattern=self.pattern,
        )


def is_within(prefix: bytes, start: bytes, end: bytes | None) -> bool:
    """Returns whether all keys with start ≤ key < end begin with `prefix`."""
    after = prefix_end(prefix)
    return start >= prefix and (after is None or (end is not None and end <= after))


def parse_range(
    client_prefix: bytes,
    prefix: object,
    start: object,
    end: object,
    limit: object = None,
    match: object = None,
) -> ScanRange:
    """Returns the range of keys with start ≤ key < end that begin with `prefix` and `match` a
    pattern; each is optional.

    `client_prefix` is prepended to all bounds. Raises InvalidArgument.
    """
    if match is not None and match is not UNSET:
        whole = parse_range(client_prefix, prefix, start, end, limit)
        return _narrowed(whole, client_prefix, prefix, match)
    first, last = optional_bytes("start", start), optional_bytes("end", end)
    common = client_prefix + (optional_bytes("prefix", prefix) or b"")
    after = prefix_end(common)
    if last is not None and (after is None or client_prefix + last < after):
        after = client_prefix + last
    return ScanRange(max(common, client_prefix + (first or b"")), after, checked_limit(limit))


def _narrowed(whole: ScanRange, client_prefix: bytes, prefix: object, match: object) -> ScanRange:
    """Returns the part of `whole` that can `match`, with a pattern unless all its keys match."""
    text = as_bytes("match", match)
    if not 0 < len(text) <= PATTERN_BYTES_MAX:
        raise InvalidArgument(
            f"the pattern has {len(text)} bytes; the limit is 1 to {PATTERN_BYTES_MAX}"
        )
    glob = parse_glob(text)
    if not glob.allows_prefix(optional_bytes("prefix", prefix) or b""):
        raise InvalidArgument(
            "no key with this prefix can match the pattern, which describes the whole key: begin"
            " the pattern with the prefix, or with *"
        )
    # A name of a level may be shorter than the literal, or stand for longer keys.
    is_name, is_prefix = (False, False) if whole.separator else (glob.is_name, glob.is_prefix)
    first = client_prefix + glob.literal
    after = first + b"\0" if is_name else prefix_end(first)
    return replace(
        whole,
        start=max(whole.start, first),
        end=min([each for each in (whole.end, after) if each is not None], default=None),
        pattern=None if is_name or is_prefix else KeyPattern(text, len(client_prefix)),
    )


def parse_scan_arguments(
    client_prefix: bytes,
    prefix: object,
    start: object,
    end: object,
    limit: object,
    reverse: object,
    cursor: object,
    match: object = None,
    *,
    keys_only: bool = False,
    separator: object = None,
) -> tuple[ScanRange, Cursor]:
    """Returns a scan's range and starting position. A `cursor` alone supplies both.

    Raises InvalidArgument if the cursor is invalid, or belongs to another range or direction.
    """
    key_range = parse_range(client_prefix, prefix, start, end, limit)
    key_range.keys_only, key_range.reverse = keys_only, checked_flag("reverse", reverse)
    if (between := optional_bytes("separator", separator)) is not None:
        if not between:
            raise InvalidArgument("separator is empty; give one such as '/', or omit it")
        level_at = len(client_prefix) + len(optional_bytes("prefix", prefix) or b"")
        key_range = replace(key_range, separator=between, level_at=level_at)
    if match is not None:
        key_range = _narrowed(key_range, client_prefix, prefix, match)
    if cursor is None:
        return key_range, key_range.cursor()
    found = decoded_cursor(cursor)
    if not is_within(client_prefix, found.start, found.end):
        raise InvalidArgument(f"the cursor's scan covers keys outside the prefix {client_prefix!r}")
    has_range = any(each is not None for each in (prefix, start, end, separator, match))
    is_other_range = (found.start, found.end, found.pattern) != (
        key_range.start,
        key_range.end,
        key_range.pattern,
    )
    if found.is_one_level != bool(key_range.separator):
        raise InvalidArgument("pass the same prefix and separator as for the cursor's first page")
    if (has_range and is_other_range) or (reverse and not found.reverse):
        raise InvalidArgument(
            "the cursor belongs to a scan with another range or direction; pass the same prefix,"
            " start, end, match and reverse as for the first page"
        )
    key_range.reverse, key_range.pattern = found.reverse, found.pattern
    return replace(key_range, start=found.start, end=found.end), found


def parse_deleted_range(
    client_prefix: bytes, prefix: object, start: object, end: object, match: object = None
) -> ScanRange:
    """Returns the range of `delete_range`, which needs at least one of its arguments."""
    if all(each is None or each is UNSET for each in (prefix, start, end, match)):
        raise InvalidArgument(
            "delete_range needs prefix, start or end; to delete all keys, pass start=b''"
        )
    return parse_range(client_prefix, prefix, start, end, None, match)


def decoded_cursor(cursor: object) -> Cursor:
    """Decodes a scan cursor. Raises InvalidArgument if it is invalid."""
    if not isinstance(cursor, str):
        raise InvalidArgument(f"cursor must be a str, not {type(cursor).__name__}")
    try:
        return decode_cursor(cursor)
    except CodecError as problem:
        raise InvalidArgument(f"the cursor cannot be used: {problem}") from problem
