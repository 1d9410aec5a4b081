"""Bounds the share of time for which snapshots pause a node's writes. Does no I/O."""

from typing import Final

COOLDOWN_S_MAX: Final = 6.0
"""The longest required break between pauses. Reached only after a process suspension or a clock
jump."""
OVERHEAD_S: Final = 0.01
"""Added to each pause's duration for the work around it, which also takes CPU time from writers."""


class PauseBudget:
    """Tracks how long writes must run freely (the *cooldown*) to make up for past snapshot pauses.

    Pauses that overlap count once, so concurrent snapshots share their cost.
    """

    def __init__(self, cooldown_factor: int) -> None:
        """Writes must run for `cooldown_factor` seconds for each second they were paused."""
        self._cooldown_factor = cooldown_factor
        self._pauses = 0
        self._cooldown_s = 0.0
        self._cooldown_s_max = COOLDOWN_S_MAX
        self._as_of_s = 0.0

    def cooldown_s(self, now_s: float) -> float:
        """Returns how long after `now_s` writes must run unpaused to make up for snapshots.

        If writes are paused now, that pause counts with its duration so far.
        """
        passed_s = now_s - self._as_of_s
        if self._pauses:
            return min(self._cooldown_s_max, self._cooldown_s + passed_s * self._cooldown_factor)
        return max(0.0, self._cooldown_s - passed_s)

    def is_idle(self, now_s: float) -> bool:
        """Whether writes are not paused, and the cooldown after earlier pauses is over."""
        return not self._pauses and not self.cooldown_s(now_s)

    def begin(self, now_s: float, stretch: float = 1.0) -> None:
        """Records the start of a pause that may last `stretch` times as long as is usual."""
        self._cooldown_s, self._as_of_s = self.cooldown_s(now_s), now_s
        self._cooldown_s_max = COOLDOWN_S_MAX * stretch
        if not self._pauses:
            self._cooldown_s += OVERHEAD_S * self._cooldown_factor
        self._pauses += 1

    def end(self, now_s: float) -> None:
        """Records the end of a pause."""
        self._cooldown_s, self._as_of_s = self.cooldown_s(now_s), now_s
        self._pauses -= 1
