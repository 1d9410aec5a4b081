"""Parses and formats the ids of stream entries."""

import re
from typing import Final

from kvstore.gateways.redis.core.replies import RedisError
from kvstore.gateways.redis.structures.stream import ID_MAX

PART_BITS: Final = 64
PART_MAX: Final = (1 << PART_BITS) - 1

_ID: Final = re.compile(rb"\s*\+?([0-9]{1,60})(?:-\s*\+?([0-9]{1,60}))?")


def parse_id(data: bytes, missing_sequence: int = 0) -> int:
    """Parses a stream id, `milliseconds-sequence`, into one number. If only the milliseconds are
    given, the sequence is `missing_sequence`.
    """
    if match := _ID.fullmatch(data):
        milliseconds, sequence = int(match[1]), int(match[2] or missing_sequence)
        if milliseconds <= PART_MAX and sequence <= PART_MAX:
            return milliseconds << PART_BITS | sequence
    raise RedisError("ERR Invalid stream ID specified as stream command argument")


def parse_bound(data: bytes, *, is_end: bool) -> int:
    """Returns the first or last id of a range. Accepts `-`, `+`, and `(` to exclude the id."""
    if data in (b"-", b"+"):
        return 0 if data == b"-" else ID_MAX
    entry_id = parse_id(data.removeprefix(b"("), PART_MAX if is_end else 0)
    if data.startswith(b"("):
        entry_id += -1 if is_end else 1
    if not 0 <= entry_id <= ID_MAX:
        raise RedisError(f"ERR invalid {'end' if is_end else 'start'} ID for the interval")
    return entry_id


def format_id(entry_id: int) -> bytes:
    """Formats a stream entry's id as `milliseconds-sequence`."""
    return b"%d-%d" % (entry_id >> PART_BITS, entry_id & PART_MAX)
