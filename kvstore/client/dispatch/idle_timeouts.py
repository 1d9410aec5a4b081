"""Timeouts that begin anew while the bytes of a bulk job move.

This module is not compiled, because mypyc has no asynchronous generators.
"""

import asyncio
import math
from asyncio import AbstractEventLoop, Timeout
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from kvstore.client.dispatch.deadlines import EXTEND_EVERY_S


class IdleTimeouts:
    """Extends the timeouts of waits while responses arrive, so that they measure silence."""

    def __init__(self, loop: AbstractEventLoop) -> None:
        self._loop = loop
        self._waits: dict[Timeout, float] = {}
        self._next_s = -math.inf

    @asynccontextmanager
    async def timeout_at(self, deadline_s: float, silence_s: float) -> AsyncIterator[None]:
        """Like `asyncio.timeout_at`, but each progress leaves the block at least `silence_s`."""
        async with asyncio.timeout_at(deadline_s) as timeout:
            self._waits[timeout] = silence_s
            try:
                yield
            finally:
                del self._waits[timeout]

    def on_progress(self) -> None:
        """Records that a part of a response has arrived."""
        now_s = self._loop.time()
        if now_s >= self._next_s:
            self._next_s = now_s + EXTEND_EVERY_S
            for timeout, silence_s in self._waits.items():
                if not timeout.expired() and now_s + silence_s > (timeout.when() or math.inf):
                    timeout.reschedule(now_s + silence_s)
