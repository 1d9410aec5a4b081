"""Finds the replicas that have a *backlog*: entries that were committed seconds ago.

Counts of entries cannot tell, because an entry may have a few bytes or a few megabytes. The status
and `ok-to-stop` count on no replica with a backlog.
"""

from collections import deque
from collections.abc import Mapping
from typing import Final

from kvstore.cluster.ids import GroupId

BACKLOG_PERIODS: Final = 5
"""A replica has this long to store and apply a committed entry."""


class CommitHistory:
    """Remembers the commit indexes of a node's groups for BACKLOG_PERIODS."""

    def __init__(self) -> None:
        self._periods: deque[Mapping[GroupId, int]] = deque(
            [{} for _ in range(BACKLOG_PERIODS + 1)], maxlen=BACKLOG_PERIODS + 1
        )

    def record(self, commits: Mapping[GroupId, int]) -> None:
        """Ends a period. `commits` may omit the groups in which no replica lacks an entry."""
        self._periods.append(commits)

    def is_backlog(self, group: GroupId, index: int) -> bool:
        """Returns whether a replica of `group` that has only got to `index` has a backlog."""
        return index < self._periods[0].get(group, 0)
