"""Bounds one kind of work per turn of the event loop, over all groups of a node.

A node that is silent for an election timeout loses its leaderships. So heavy work stops when the
budget is spent, and a later round continues it. The budget counts bytes, not time: a simulation
replays it exactly.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

PAUSE_ROUNDS: Final = 2
"""Rounds that skip the work after its budget was spent. They take next to no time, and let the
overdue ticks run, the heartbeats go out and the messages of peers come in."""


class TurnBudget:
    """The bytes that may still be processed before the next round. Work that has begun may
    overdraw the budget: a command or a read is never split."""

    def __init__(self, size: int, schedule_round: Callable[[], None]) -> None:
        self._size = size
        self._schedule_round = schedule_round
        self._pause_rounds = 0
        self.left = size
        """No work begins unless this is positive."""

    def spend(self, size: int) -> None:
        """Counts work that was done. Once the budget is spent, rounds run until it is renewed."""
        self.left -= size
        if self.left <= 0:
            self._pause_rounds = PAUSE_ROUNDS
            self._schedule_round()

    def begin_round(self) -> None:
        """Renews the budget, unless this round is part of a pause."""
        if self._pause_rounds:
            self._pause_rounds -= 1
            self._schedule_round()
        else:
            self.left = self._size
