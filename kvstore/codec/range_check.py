"""Range checks, with which a partition verifies that a range read by a transaction is unchanged.

```
u64 revision | u32 count | list [start, end]        an absent end: no upper bound
```

A check holds the highest revision and the number of keys that the transaction found in the
range. A write gives its key a higher revision than any before, and a delete lowers the count.
So if both numbers are still the same, the range is unchanged. This reasoning holds only if all
keys were read at the same moment, so each page of a scan gets its own check.
"""

from __future__ import annotations

from dataclasses import dataclass
from struct import Struct
from typing import Final

from kvstore.codec.byteslist import CodecError, decode_optional_list, encode_optional_list
from kvstore.codec.limits import KEY_BYTES_MAX, RANGE_BOUND_BYTES_MAX

KEYS_END: Final = b"\xff" * (KEY_BYTES_MAX + 1)
"""Sorts after every key, and stands for the end of a range without an upper bound."""
RANGES_MAX: Final = 256
"""The limit on the range checks of one transaction in one partition."""
RANGE_KEYS_MAX: Final = 10_000
"""The limit on the keys that a transaction's range checks cover together in one partition."""
RANGE_BYTES_MAX: Final = 20 << 20
"""The limit on the total size of the keys and records that range checks cover in one partition."""

_HEAD: Final = Struct("<QI")


@dataclass(frozen=True, slots=True)
class RangeCheck:
    """The condition that the range [start, end) is unchanged since it was read.

    The range must contain `count` keys, and their highest mod revision must be `revision`.
    """

    start: bytes
    end: bytes
    count: int
    revision: int
    """The highest mod revision of the keys; 0 if there are none."""

    @property
    def optional_end(self) -> bytes | None:
        """The end of the range, or None if it has no upper bound."""
        return None if self.end == KEYS_END else self.end


def encode_range_check(check: RangeCheck) -> bytes:
    """Encodes `check` as a part of a transaction."""
    bounds = encode_optional_list((check.start, check.optional_end))
    return _HEAD.pack(check.revision, check.count) + bounds


def decode_range_check(data: bytes, at: int = 0) -> tuple[RangeCheck, int]:
    """Returns the check at offset `at`, and its end offset. Raises CodecError."""
    if len(data) < at + _HEAD.size:
        raise CodecError("a range check is cut short")
    revision, count = _HEAD.unpack_from(data, at)
    bounds, at = decode_optional_list(data, at + _HEAD.size, 2)
    if len(bounds) != 2 or bounds[0] is None:
        raise CodecError("a range has a start and an end")
    start, end = bounds[0], KEYS_END if bounds[1] is None else bounds[1]
    if not start < end <= KEYS_END or max(len(start), len(end)) > RANGE_BOUND_BYTES_MAX:
        raise CodecError("a range is empty, or one of its bounds is too long")
    return RangeCheck(start, end, count, revision), at
