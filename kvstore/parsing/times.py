"""Parses points in time as people type them."""

import os
import re
import time
from datetime import UTC, date, datetime, timedelta
from pathlib import Path
from typing import Final

from kvstore.parsing.values import DURATION_S_MAX, sum_of_amounts_s

_EXAMPLES: Final = "a time such as 14:02, 10m, '2026-12-26 14:02:59' or 2026-12-26T13:02:59Z"
_SYSTEM_ZONE: Final = Path("/etc/localtime")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
# `fromisoformat` alone reads 14.02 as 14:00:00.02, and 14-02 as 14:00 in another time zone.
_ISO: Final = r"(\d{4}-?\d\d-?\d\d[Tt ]\d\d:?\d\d(?::?\d\d(?:[.,]\d+)?)?) ?(Z|[+-][\d:]+)?"


def parse_time(text: str, *, needs_zone: bool = False) -> int:
    """Returns the Unix time in milliseconds of 14:02 (today), 10m or "10m ago", "now", a date (its
    start), or a date and time in ISO 8601. Without an offset, the time is local.

    Raises ValueError with what the text must be instead. With `needs_zone`, that includes a local
    time where no time zone is set, which would be read as UTC.
    """
    text = text.strip()
    if (ago_s := seconds_ago(text)) is not None:
        return max(0, int(1000 * (time.time() - min(ago_s, DURATION_S_MAX))))
    text = re.sub(r"(^| )(\d:\d\d)", r"\g<1>0\2", text)
    if re.match(r"\d\d:", text):
        text = f"{date.today()} {text}"
    elif re.fullmatch(r"\d{4}-\d\d-\d\d", text):
        text += " 00:00"
    found = re.fullmatch(_ISO, text)
    try:
        typed = datetime.fromisoformat("".join(found.groups("")) if found else "")
        first, second = sorted(typed.replace(fold=fold).astimezone() for fold in (0, 1))
    except ValueError, OverflowError, OSError:
        raise ValueError(_EXAMPLES) from None
    if needs_zone and typed.tzinfo is None and not _has_zone():
        raise ValueError(
            "a time such as 10m, or end in your offset from UTC, as in 14:02-05:00, because TZ"
            " names no time zone here"
        )
    if first != second:
        how = "occurs twice" if first.replace(tzinfo=None) == typed else "was skipped"
        raise ValueError(f"'{first}' or '{second}', because that local time {how}")
    return (first - _EPOCH) // timedelta(milliseconds=1)


def seconds_ago(text: str) -> float | None:
    """Returns how long ago a time such as 10m or "now" is, or None if `text` is no such time."""
    text = text.strip()
    return 0.0 if text == "now" else sum_of_amounts_s(text.removesuffix("ago"))


def parse_end_time(text: str, *, needs_zone: bool = False) -> int:
    """Like `parse_time`, but 14:02:59 includes that whole second, as far as it has passed."""
    start_ms = parse_time(text, needs_zone=needs_zone)
    if not re.search(r"\d:\d\d:\d\d(?![.,])", text):
        return start_ms
    return max(start_ms, min(start_ms + 999, parse_time("now")))


def _has_zone() -> bool:
    """Returns whether the local time zone was chosen, and is not UTC for lack of a valid one.

    The container image has no zone of its own, and Compose passes an empty TZ if the user has none.
    """
    if time.timezone or time.daylight or os.name != "posix":
        return True
    if (name := os.environ.get("TZ")) is None:
        return _SYSTEM_ZONE.exists()
    # The C library abbreviates a zone that it cannot find with the start of its name.
    return bool(name) and time.tzname[0] in ("UTC", "GMT")
