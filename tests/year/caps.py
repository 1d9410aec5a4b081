"""What may grow during a run, up to which limit, and where the manual says so."""

import re
from typing import NamedTuple

from tests.year.deployment import SEGMENT_BYTES


class Cap(NamedTuple):
    things: str
    """A pattern for the names in a census."""
    limit: float
    page: str
    words: str


CAPS = (
    Cap("bytes log", 5 * SEGMENT_BYTES, "operate/sizing.md", "| the commit log | at about four"),
    Cap(
        r"length LogStore._cache|objects .*\.Entry",
        3000,
        "reference/settings.md",
        "cached log entries",
    ),
    # The older generation ends with a whole batch, whose size depends on the machine's load.
    Cap("length HeaderCache._old", 500, "reference/settings.md", "cached record headers"),
    Cap(r"length RunIndex\..*", 3000, "reference/settings.md", "until a segment is released"),
)


def cap_of(thing: str) -> Cap | None:
    """Returns the cap of a name in a census, if it has one."""
    return next((cap for cap in CAPS if re.fullmatch(cap.things, thing)), None)
