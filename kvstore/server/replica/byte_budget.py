"""Bounds one kind of work per turn of the event loop, over all groups of a node.

A node that is silent for an election timeout loses its leaderships. So heavy work stops when the
budget is spent, and a later turn continues it. The budget counts bytes, not time: that lets a
simulation replay a run exactly.
"""

from collections.abc import Callable
from typing import Final

PAUSE_ROUNDS: Final = 2
"""The number of rounds that skip budgeted work once the budget is spent. These rounds take almost
no time, and let the node run overdue ticks, send heartbeats and receive peer messages."""


class ByteBudget:
    """The bytes that may still be processed in this turn of the event loop.

    Work that has begun may overdraw the budget: a command or a read is never split.
    """

    def __init__(self, size: int, schedule_round: Callable[[], None]) -> None:
        self._size = size
        self._schedule_round = schedule_round
        self._pause_rounds = 0
        self.left = size
        """The bytes left in the budget. No work begins unless this is positive."""

    def spend(self, size: int) -> None:
        """Charges `size` bytes of work.

        If that exhausts the budget, schedules another iteration of the host's main loop, so that
        the remaining work continues.
        """
        self.left -= size
        if self.left <= 0:
            self._pause_rounds = PAUSE_ROUNDS
            self._schedule_round()

    def renew(self) -> None:
        """Renews the budget. Call this once per round, before the work that it bounds.

        If the budget was exhausted, it is renewed only after PAUSE_ROUNDS more rounds, so that
        other work can run in between.
        """
        if self._pause_rounds:
            self._pause_rounds -= 1
            self._schedule_round()
        else:
            self.left = self._size
