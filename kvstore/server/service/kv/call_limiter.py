"""Spreads a burst of calls over several turns of the event loop."""

import asyncio
from collections import deque


class CallLimiter:
    """Lets a limited number of calls pass in each turn of the event loop, in order of arrival.

    Thousands of watchers may call at the same moment. Serving them all in one turn would delay the
    node's heartbeats for so long that it would lose its leaderships.
    """

    def __init__(self, per_turn: int) -> None:
        self._per_turn = per_turn
        self._passed = 0
        """The number of calls that have passed in this turn."""
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def enter(self) -> None:
        """Returns at once if fewer than the limit of calls have passed in this turn of the event
        loop, and otherwise waits for a later turn."""
        if self._passed < self._per_turn:
            self._count()
            return
        turn = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        await turn

    def _count(self) -> None:
        if not self._passed:
            asyncio.get_running_loop().call_soon(self._next_turn)
        self._passed += 1

    def _next_turn(self) -> None:
        self._passed = 0
        while self._waiting and self._passed < self._per_turn:
            turn = self._waiting.popleft()
            if not turn.cancelled():
                turn.set_result(None)
                self._count()
