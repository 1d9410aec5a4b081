"""Decides where revisions continue after a restore or a recovery.

Fencing tokens are revisions, so revisions must stay above every revision that was ever issued. The
lost revisions are unknown, and may include an earlier jump. But a partition makes far fewer than
one write per microsecond, so its revision never overtakes the Unix time in microseconds. That time
is also below 2**53, which JSON readers can represent exactly, until the year 2255.
"""

from __future__ import annotations

from typing import Final

_MARGIN: Final = 1 << 32
"""The number of revisions to skip if the clock is wrong, and so cannot bound the lost revisions."""


def revision_floor(highest: int, now_us: int) -> int:
    """Returns a revision above every revision that the cluster has issued, even if it was lost.

    `highest` is the highest revision that survived, and `now_us` the Unix time in microseconds.
    """
    return now_us if now_us > highest else highest + _MARGIN
