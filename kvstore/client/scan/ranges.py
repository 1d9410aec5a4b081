"""The key range and direction of a scan, count or range delete."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from kvstore.codec.byteslist import CodecError
from kvstore.codec.routing import partition_for
from kvstore.codec.scan import prefix_end
from kvstore.codec.tags import routing_key
from kvstore.codec.tokens import Cursor, decode_cursor
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import checked_flag, checked_limit, optional_bytes


@dataclass(frozen=True, slots=True)
class ScanRange:
    """The keys start ≤ key < end, in byte order; at most `limit` of them."""

    start: bytes
    end: bytes | None
    """The exclusive upper bound, or None for no bound."""
    limit: int | None = None
    keys_only: bool = False
    reverse: bool = False
    """Whether the order is descending."""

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

    def rest_after(self, key: bytes) -> ScanRange:
        """Returns the rest of the range after `key`, in scan direction."""
        if self.reverse:
            return replace(self, end=key)
        return replace(self, start=key + b"\0")

    def cursor(self) -> Cursor:
        """Returns the cursor at the start of a scan of this range."""
        return Cursor("", self.start, self.end, self.reverse, None)


def is_within(prefix: bytes, start: bytes, end: bytes | None) -> bool:
    """Returns whether all keys with start ≤ key < end begin with `prefix`."""
    after = prefix_end(prefix)
    return start >= prefix and (after is None or (end is not None and end <= after))


def parse_range(
    client_prefix: bytes, prefix: object, start: object, end: object, limit: object = None
) -> ScanRange:
    """Returns the range of keys with start ≤ key < end that begin with `prefix`; each is optional.

    `client_prefix` is prepended to all bounds. Raises InvalidArgument.
    """
    first, last = optional_bytes("start", start), optional_bytes("end", end)
    common = client_prefix + (optional_bytes("prefix", prefix) or b"")
    ends = [None if last is None else client_prefix + last, prefix_end(common)]
    return ScanRange(
        max(common, client_prefix + (first or b"")),
        min((each for each in ends if each is not None), default=None),
        checked_limit(limit),
    )


def parse_scan_arguments(
    client_prefix: bytes,
    prefix: object,
    start: object,
    end: object,
    limit: object,
    reverse: object,
    cursor: object,
    *,
    keys_only: bool = False,
) -> tuple[ScanRange, Cursor]:
    """Returns a scan's range and starting position. A `cursor` supplies both.

    Raises InvalidArgument if the cursor is invalid, or is given together with a range or direction.
    """
    if cursor is None:
        key_range = parse_range(client_prefix, prefix, start, end, limit)
        is_reverse = checked_flag("reverse", reverse)
        key_range = replace(key_range, keys_only=keys_only, reverse=is_reverse)
        return key_range, key_range.cursor()
    if prefix is not None or start is not None or end is not None or reverse:
        raise InvalidArgument(
            "cursor is given together with prefix, start, end or reverse; a cursor has its scan's "
            "range and direction: give it alone"
        )
    found = decoded_cursor(cursor)
    if not is_within(client_prefix, found.start, found.end):
        raise InvalidArgument(f"the cursor's scan covers keys outside the prefix {client_prefix!r}")
    return ScanRange(found.start, found.end, checked_limit(limit), keys_only, found.reverse), found


def decoded_cursor(cursor: object) -> Cursor:
    """Decodes a scan cursor. Raises InvalidArgument if it is invalid."""
    if not isinstance(cursor, str):
        raise InvalidArgument(f"cursor must be a str, not {type(cursor).__name__}")
    try:
        return decode_cursor(cursor)
    except CodecError as problem:
        raise InvalidArgument(f"the cursor cannot be used: {problem}") from problem
