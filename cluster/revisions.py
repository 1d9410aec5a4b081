"""Chooses the revision from which a cluster continues after a restore or a recovery.

Fencing tokens are revisions, so new revisions must exceed every revision that was ever issued.
The highest lost revision is unknown, and may be far ahead because of an earlier restore or
recovery. The cluster therefore continues from the Unix time in microseconds. No revision can
overtake that time, because a partition makes far fewer than one write per microsecond. Until
the year 2255, the time also stays below 2**53, so JSON readers can represent it exactly.

A restore refuses all older fencing tokens, instead of backing up the tokens that partitions have
seen. Saved tokens would miss locks acquired after the backup, and would not carry over to a
different partitioning.
"""

from typing import Final

_MARGIN: Final = 1 << 32
"""The number of revisions to skip if the clock is wrong, and so cannot bound the lost revisions."""


def revision_floor(highest: int, now_us: int) -> int:
    """Returns a revision above every revision that the cluster has issued, even if it was lost.

    `highest` is the highest revision that survived, and `now_us` the Unix time in microseconds.
    """
    return now_us if now_us > highest else highest + _MARGIN
