"""Decides where revisions continue after a restore or a recovery.

Fencing tokens are revisions, so revisions must stay above all that were ever given out. The lost
ones are unknown, and an earlier jump may be among them. But a partition makes far fewer than one
write per microsecond, so its revision never overtakes the Unix time in microseconds. That time is
also below 2**53, which JSON readers can represent exactly, until the year 2255.
"""

from __future__ import annotations

from typing import Final

_MARGIN: Final = 1 << 32
"""The number of revisions to skip if a wrong clock says nothing about the lost ones."""


def revision_floor(highest: int, now_us: int) -> int:
    """Returns a revision above all that the cluster has given out, including lost ones.

    `highest` is the highest revision that survived, and `now_us` the Unix time in microseconds.
    """
    return now_us if now_us > highest else highest + _MARGIN
