"""Carries the meaning of `$` from a blocking XREAD to the connection's next one.

In Redis, next to no time passes between two such commands. Here each takes a round trip to find the
end of its stream, and an entry that was added in between would be skipped.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from kvstore.gateways.redis.server.scheduler import JobScheduler

_PAUSE_S_MAX: Final = 0.05


class StreamEnds:
    """The last ids of the streams that a blocking XREAD has just read, by stored key."""

    def __init__(self, ids: Mapping[bytes, int], scheduler: JobScheduler) -> None:
        self.ids = ids
        self._scheduler = scheduler
        self._ended_s = asyncio.get_running_loop().time()
        self._commits = [scheduler.waiters.commits_to(key) for key in ids]

    def still_hold(self, *, is_pipelined: bool) -> bool:
        """Returns whether the next XREAD counts as having arrived before any later entry.

        It does if it was pipelined, or if it arrives at once and finds a write still under way.
        """
        scheduler = self._scheduler
        return is_pipelined or (
            asyncio.get_running_loop().time() < self._ended_s + _PAUSE_S_MAX
            and any(scheduler.is_busy(key) for key in self.ids)
            and None not in self._commits
            and self._commits == [scheduler.waiters.commits_to(key) for key in self.ids]
        )
