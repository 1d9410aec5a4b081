"""Turns good and bad periods into the verdict that a node is slow, and ends that verdict."""

from collections import deque
from typing import Final

SLOWER_FACTOR: Final = 3
"""A disk, a CPU or a link is slow only if it takes this many times as long as the peers'."""
RECOVERY_PERIODS: Final = 50
"""How many good periods end the verdict, unless the node has relapsed."""
RECOVERY_PERIODS_MAX: Final = 8 * RECOVERY_PERIODS
RELAPSE_PERIODS: Final = 2 * RECOVERY_PERIODS
"""A node has relapsed if it is slow again within this many good periods of its return."""


class SlowVerdict:
    """Finds a node slow once `bad_min` of its last `judged` periods were bad.

    Many nodes are slow only while they lead, and look healthy as soon as they have handed over. So
    each relapse doubles the number of good periods that the node needs to lead again.
    """

    def __init__(self, bad_min: int, judged: int) -> None:
        self._bad_min = bad_min
        self._were_bad: deque[bool] = deque(maxlen=judged)
        self._recovery_periods = RECOVERY_PERIODS
        self._periods_left = 0
        self._relapse_periods_left = 0

    @property
    def is_slow(self) -> bool:
        """Whether the node was found slow, and has not had enough good periods since."""
        return self._periods_left > 0

    def record(self, *, is_bad: bool) -> None:
        """Counts a period. Leave out the periods that prove nothing either way."""
        self._were_bad.append(is_bad)
        if not is_bad:
            if self.is_slow:
                self._periods_left -= 1
            elif self._relapse_periods_left:
                self._relapse_periods_left -= 1
        elif sum(self._were_bad) >= self._bad_min:
            if not self.is_slow:
                doubled = min(2 * self._recovery_periods, RECOVERY_PERIODS_MAX)
                self._recovery_periods = doubled if self._relapse_periods_left else RECOVERY_PERIODS
            self._periods_left, self._relapse_periods_left = self._recovery_periods, RELAPSE_PERIODS
