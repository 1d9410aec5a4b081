"""What callers hand in, checked before anything is queued; errors name argument and rule.

Numbers may be of any type that Python can turn into one, such as those of numpy.
"""

from __future__ import annotations

from datetime import timedelta
from operator import index
from typing import Final, SupportsFloat, SupportsIndex

from kvstore.codec.change import INTEGER_MAX, TTL_MS_MAX, Fence
from kvstore.errors import InvalidArgument

Ttl = int | float | timedelta
"""A lifetime: seconds, or a timedelta; above 0 and up to a hundred years."""

TIMEOUT_S_MAX: Final = 3600.0
REVISION_MAX: Final = (1 << 64) - 1


def as_bytes(name: str, value: object) -> bytes:
    """`value` as bytes: bytes as they are, str as UTF-8; anything else is InvalidArgument."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        try:
            return value.encode()
        except UnicodeEncodeError as problem:
            raise InvalidArgument(f"{name} {value!r} cannot be encoded as UTF-8") from problem
    raise InvalidArgument(f"{name} must be bytes or str, not {type(value).__name__}")


def optional_bytes(name: str, value: object) -> bytes | None:
    """Like `as_bytes`, where None stays None."""
    return None if value is None else as_bytes(name, value)


def checked_flag(name: str, value: object) -> bool:
    """`value` as True or False; else InvalidArgument."""
    if not isinstance(value, bool):
        raise InvalidArgument(f"{name} must be True or False, not {type(value).__name__}")
    return value


def checked_whole(name: str, value: object, least: int, most: int) -> int:
    """`value` as an int from `least` to `most`; else InvalidArgument."""
    number = as_whole(value)
    if number is None:
        raise InvalidArgument(f"{name} must be an int, not {type(value).__name__}")
    if not least <= number <= most:
        raise InvalidArgument(f"{name} is {_short(number)}; it must be {least} to {most}")
    return number


def as_whole(value: object) -> int | None:
    """`value` as an int; None where it is no whole number."""
    if isinstance(value, bool) or not isinstance(value, SupportsIndex):
        return None
    try:
        return index(value)
    except TypeError:  # an array of several
        return None


def as_number(value: object) -> int | float | None:
    """`value` as a number; None where it is none."""
    if type(value) is float or type(value) is int:
        return value
    if isinstance(value, bool) or not isinstance(value, SupportsFloat):
        return None
    try:
        return float(value)
    except (TypeError, OverflowError):  # an array of several, or a fraction beyond all floats
        return None


def _short(value: object) -> str:
    """Python refuses to print integers of thousands of digits."""
    if isinstance(value, int) and abs(value) >= 1 << 128:
        return f"a number of {value.bit_length()} bits"
    return str(value)


def checked_revision(name: str, value: object) -> int:
    """`value` as a revision or version; else InvalidArgument."""
    return checked_whole(name, value, 0, REVISION_MAX)


def optional_revision(name: str, value: object) -> int | None:
    """Like `checked_revision`, where None stays None."""
    return None if value is None else checked_revision(name, value)


def checked_limit(value: object) -> int | None:
    """`value` as the most entries of a scan: None or a whole number from 0, else InvalidArgument.

    0 asks for nothing and gets nothing.
    """
    if value is None:
        return None
    limit = as_whole(value)
    if limit is None:
        raise InvalidArgument(f"limit must be an int or None, not {type(value).__name__}")
    if limit < 0:
        raise InvalidArgument(f"limit is {limit}; it must be 0 or more")
    return limit


def checked_timeout_s(value: object) -> float:
    """`value` as seconds: a number above 0 and up to TIMEOUT_S_MAX, else InvalidArgument."""
    seconds = as_number(value)
    if seconds is None:
        raise InvalidArgument(f"timeout_s must be a number, not {type(value).__name__}")
    if not 0 < seconds <= TIMEOUT_S_MAX:
        raise InvalidArgument(
            f"timeout_s is {_short(seconds)}; it must be above 0 and at most {TIMEOUT_S_MAX:g}"
        )
    return float(seconds)


def checked_ttl_ms(ttl: object) -> int | None:
    """`ttl` in milliseconds, at least 1; None stays None; else InvalidArgument."""
    if ttl is None:
        return None
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else as_number(ttl)
    if seconds is None:
        raise InvalidArgument(f"ttl must be seconds or a timedelta, not {type(ttl).__name__}")
    if not 0 < seconds <= TTL_MS_MAX / 1000:
        raise InvalidArgument(
            f"ttl is {_short(ttl)}; it must be above 0 and at most {TTL_MS_MAX // 1000} s"
        )
    return min(max(1, round(seconds * 1000)), TTL_MS_MAX)


def checked_fence(fence: object) -> Fence | None:
    """`fence` with a name and a token that can be; else InvalidArgument."""
    if fence is None:
        return None
    if not isinstance(fence, Fence):
        raise InvalidArgument(f"fence must be a Fence, not {type(fence).__name__}")
    name = as_bytes("fence's lock", fence.lock)
    return Fence(name, checked_whole("fence's token", fence.token, 1, INTEGER_MAX))
