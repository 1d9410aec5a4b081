"""Which keys a scan, a count or a deletion is about, and in which direction."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.byteslist import CodecError
from kvstore.codec.routing import key_hash
from kvstore.codec.scan import after_prefix
from kvstore.codec.tags import routing_key
from kvstore.codec.tokens import Cursor, decode_cursor
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import checked_flag, checked_limit, optional_bytes


@dataclass(frozen=True, slots=True)
class Range:
    """The keys start ≤ key < end, in byte order; at most `limit` of them."""

    start: bytes
    end: bytes | None
    """None: to the last key."""
    limit: int | None = None
    keys_only: bool = False
    reverse: bool = False
    """From the last key down to the first."""

    @property
    def is_empty(self) -> bool:
        """No key can be in it."""
        return self.limit == 0 or (self.end is not None and self.end <= self.start)

    def partitions(self, count: int) -> Sequence[int]:
        """Those of `count` that can have keys of it: one for a single key, and if all keys share a
        part in braces."""
        if self.end == self.start + b"\0":
            return [partition_of_hash(key_hash(self.start), count)]
        tagged = self.start[: self.start.find(b"}") + 1]
        after = after_prefix(tagged)
        if routing_key(tagged) == tagged or after is None or self.end is None or self.end > after:
            return range(count)
        return [partition_of_hash(key_hash(tagged), count)]

    def beyond(self, key: bytes) -> Range:
        """What is left of it when `key` was the last one that was given."""
        if self.reverse:
            return replace(self, end=key)
        return replace(self, start=key + b"\0")

    def cursor(self) -> Cursor:
        """That of a scan which has not begun."""
        return Cursor("", self.start, self.end, self.reverse, None)


def is_within(prefix: bytes, start: bytes, end: bytes | None) -> bool:
    """Whether all keys with start ≤ key < end begin with `prefix`."""
    after = after_prefix(prefix)
    return start >= prefix and (after is None or (end is not None and end <= after))


def asked_range(
    within: bytes, prefix: object, start: object, end: object, limit: object = None
) -> Range:
    """The keys that begin with `prefix` and are in start ≤ key < end, where given.

    All of them begin with `within`, which the caller does not name. Raises InvalidArgument that
    names what is wrong.
    """
    first, last = optional_bytes("start", start), optional_bytes("end", end)
    common = within + (optional_bytes("prefix", prefix) or b"")
    ends = [None if last is None else within + last, after_prefix(common)]
    return Range(
        max(common, within + (first or b"")),
        min((each for each in ends if each is not None), default=None),
        checked_limit(limit),
    )


def asked_scan(
    within: bytes,
    prefix: object,
    start: object,
    end: object,
    limit: object,
    reverse: object,
    cursor: object,
    *,
    keys_only: bool = False,
) -> tuple[Range, Cursor]:
    """The range of a scan, and where it begins; with a cursor, the range that it has.

    Raises InvalidArgument where another is given beside it, or where it is none.
    """
    if cursor is None:
        wanted = asked_range(within, prefix, start, end, limit)
        is_reverse = checked_flag("reverse", reverse)
        wanted = replace(wanted, keys_only=keys_only, reverse=is_reverse)
        return wanted, wanted.cursor()
    if prefix is not None or start is not None or end is not None or reverse:
        raise InvalidArgument(
            "cursor is given together with prefix, start, end or reverse; a cursor has its scan's "
            "range and direction: give it alone"
        )
    found = decoded_cursor(cursor)
    if not is_within(within, found.start, found.end):
        raise InvalidArgument(f"the cursor is of a scan of more keys than those of {within!r}")
    return Range(found.start, found.end, checked_limit(limit), keys_only, found.reverse), found


def decoded_cursor(cursor: object) -> Cursor:
    """The place in `cursor`; raises InvalidArgument where it is none."""
    if not isinstance(cursor, str):
        raise InvalidArgument(f"cursor must be a str, not {type(cursor).__name__}")
    try:
        return decode_cursor(cursor)
    except CodecError as problem:
        raise InvalidArgument(f"the cursor cannot be used: {problem}") from problem
