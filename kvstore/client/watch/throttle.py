"""Slows down polling for changes when a node with very many watchers asks for it. Does no I/O.

Such a node suggests that long polls wait longer, so that its idle watchers send it a bounded
number of calls per second. An event still ends a poll at once.

When a node fails, all its watchers notice at the same moment. To spread the load, each watcher
pauses for a random fraction of the suggested wait before it polls other nodes.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random
from typing import Final

SUGGESTED_MS_MAX: Final = 60_000
TIMEOUT_MARGIN_S: Final = 1.0
"""A poll times out at least this long after its requested wait has passed."""
_MARGIN_SHARE: Final = 1 / 8
"""The fraction of the suggested wait that is added to TIMEOUT_MARGIN_S. Otherwise all polls to a
node that falls behind would time out and be resent."""
_SHORTEST_SHARE: Final = 3 / 4
"""Waits vary between this fraction of the suggested wait and all of it, so that clients do not poll
in lockstep."""
_PAUSE_SHARE: Final = 1 / 4
"""The longest pause after a failure, as a fraction of the suggested wait."""


class PollThrottle:
    """Tracks how long nodes ask long polls to wait, and which partitions' polls are paused."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._suggested_ms = 0
        self._paused: set[int] = set()
        self._paused_until_s = 0.0

    @property
    def is_active(self) -> bool:
        """Whether the latest response asked this client to poll less often."""
        return self._suggested_ms > 0

    @property
    def suggested_s(self) -> float:
        """How long the nodes ask a long poll to wait for events; 0 if they have no preference."""
        return self._suggested_ms / 1000

    def record_suggestion(self, suggested_ms: int) -> None:
        """Records the long-poll wait that a node suggested in its response; 0 for none."""
        self._suggested_ms = min(suggested_ms, SUGGESTED_MS_MAX)

    def wait_ms(self, wait_ms_min: int) -> int:
        """Returns how long a long poll should wait for events.

        The result is the time that the nodes suggest, shortened by a random amount, but at
        least `wait_ms_min`.
        """
        return max(
            wait_ms_min, round(self._suggested_ms * self._random.uniform(_SHORTEST_SHARE, 1))
        )

    def timeout_s(self, wait_ms: int, *, is_throttled: bool) -> float:
        """Returns the RPC timeout for a poll that waits `wait_ms` for events.

        `is_throttled` says that the poll uses the wait that the nodes have suggested. All such
        polls get the same timeout. Their request headers are then identical, so a node has to
        decode them only once.
        """
        longest_ms = max(wait_ms, self._suggested_ms) if is_throttled else wait_ms
        return (longest_ms + self._suggested_ms * _MARGIN_SHARE) / 1000 + TIMEOUT_MARGIN_S

    def pause(self, partitions: Iterable[int], now_s: float) -> None:
        """Pauses the polling of `partitions` for a random time after a failed poll.

        Does so only if the nodes have asked for fewer polls because they have many watchers.
        """
        if not self.is_active:
            return
        if now_s >= self._paused_until_s:
            self._paused.clear()
            longest_s = self.suggested_s * _PAUSE_SHARE
            self._paused_until_s = now_s + self._random.uniform(0, longest_s)
        self._paused.update(partitions)

    def end_pause(self) -> None:
        """Ends the pause, so that all partitions may be polled immediately."""
        self._paused_until_s = 0.0

    def ready(self, partitions: Iterable[int], now_s: float) -> tuple[Iterable[int], float]:
        """Returns those of `partitions` that are not paused, and the seconds left of the pause."""
        if now_s >= self._paused_until_s:
            return partitions, 0.0
        ready = [each for each in partitions if each not in self._paused]
        return ready, self._paused_until_s - now_s
