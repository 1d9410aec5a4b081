"""Tracks the commands that hand out jobs, so that a stopping gateway loses none.

A worker such as Celery's pops a job, and then records it with another command, often on another
connection. If the gateway closed its connections between the two, the job would be lost.
"""

import asyncio
import math
from contextlib import suppress
from typing import Final

POP_COMMANDS: Final = frozenset(
    {
        *("LPOP", "RPOP", "LMPOP", "LMOVE", "RPOPLPUSH", "ZPOPMIN", "ZPOPMAX", "ZMPOP"),
        *("BLPOP", "BRPOP", "BLMPOP", "BLMOVE", "BRPOPLPUSH", "BZPOPMIN", "BZPOPMAX", "BZMPOP"),
        *("SPOP", "XREADGROUP"),
    }
)
GRACE_S: Final = 2.0
"""How long a worker has to record a job before a stopping gateway closes the connections."""


class PopTracker:
    """The running pops of all connections, and when one last returned an element."""

    def __init__(self) -> None:
        self.is_stopped = False
        """Whether the gateway is stopping, so that no pop may begin or block."""
        self._running = 0
        self._all_ended = asyncio.Event()
        self._delivered_s = -math.inf

    def begin(self) -> None:
        """Records that a connection has begun to run a pop."""
        self._running += 1
        self._all_ended.clear()

    def end(self, *, has_delivered: bool) -> None:
        """Records that a pop has ended, and whether it may have returned an element."""
        self._running -= 1
        if has_delivered:
            self._delivered_s = asyncio.get_running_loop().time()
        if not self._running:
            self._all_ended.set()

    async def wait_for_workers(self, deadline_s: float) -> None:
        """Waits for the running pops until `deadline_s`, and then for the last job's GRACE_S."""
        if self._running:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline_s):
                    await self._all_ended.wait()
        left_s = self._delivered_s + GRACE_S - asyncio.get_running_loop().time()
        await asyncio.sleep(max(left_s, 0))
