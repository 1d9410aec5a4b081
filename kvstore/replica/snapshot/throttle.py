"""How fast a state is sent, so that clients come first."""

from __future__ import annotations

from typing import Final

CHUNKS_MAX: Final = 2
PROMPT_S: Final = 0.002
"""An acknowledgement is prompt if it takes at most so much longer than the fastest one."""
TIMEOUT_TICKS: Final = 1200
"""A minute by default."""


class Window:
    """How many chunks of one stream may be under way, sent and not acknowledged.

    While acknowledgements are prompt, the stream goes on at once, and the next chunk is read while
    one is written. After a late one it rests until the next tick, and then sends one. So an idle
    machine copies at full speed, and one that is busy with clients copies little.

    With each minute that a large state takes, the stream sends one more after a rest. For the log
    has to be kept until the end, and that has to come.

    The way to a distant node makes all acknowledgements slow, and none of them late.
    """

    def __init__(self) -> None:
        self._size = 1  # the receiver may not want the stream
        self._fastest_s = float("inf")
        self._rests = False
        self._ticks = 0

    @property
    def chunks(self) -> int:
        """How many there may be now."""
        return 0 if self._rests else self._size

    def on_ack(self, took_s: float) -> None:
        """A chunk was acknowledged, so long after it was sent."""
        self._fastest_s = min(self._fastest_s, took_s)
        self._rests = took_s > self._fastest_s + PROMPT_S
        least = 1 + self._ticks // TIMEOUT_TICKS
        self._size = least if self._rests else max(least, CHUNKS_MAX)

    def tick(self) -> None:
        """Time passes."""
        self._ticks += 1
        self._rests = False
