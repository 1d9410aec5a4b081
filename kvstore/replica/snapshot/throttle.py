"""Flow control for snapshots, which gives client traffic priority."""

from __future__ import annotations

from typing import Final

CHUNKS_MAX: Final = 2
PROMPT_S: Final = 0.002
"""An acknowledgement is prompt if it takes at most this much longer than the fastest one."""
GROWTH_TICKS: Final = 1200
"""The minimum window grows by one chunk each time this many ticks pass: a minute by default."""


class SendWindow:
    """The number of unacknowledged chunks that one snapshot stream may have in flight.

    While acknowledgements are prompt, the stream sends without pausing, so the sender reads
    the next chunk while the receiver writes the previous one. After a late acknowledgement
    the stream pauses until the next tick, and then sends one chunk. So an idle machine
    copies at full speed, and a busy machine copies slowly.

    The transfer must not drag on, because the log cannot be compacted until it ends. So the
    number of chunks sent after a pause grows by one for each minute of the transfer. After
    a call to `expedite`, the stream no longer pauses.

    An acknowledgement is late only relative to the fastest one so far. So a distant node,
    whose acknowledgements are all equally slow, causes no pauses.
    """

    def __init__(self) -> None:
        self._size = 1  # start small: the receiver may refuse the stream
        self._fastest_s = float("inf")
        self._is_paused = False
        self._is_expedited = False
        self._ticks = 0

    @property
    def chunks(self) -> int:
        """The number of chunks that may be in flight now."""
        return 0 if self._is_paused else self._size

    def on_ack(self, took_s: float) -> None:
        """Adjusts the window to an acknowledgement that took `took_s`."""
        self._fastest_s = min(self._fastest_s, took_s)
        self._is_paused = took_s > self._fastest_s + PROMPT_S
        if self._is_expedited:
            self._is_paused = False
        least = 1 + self._ticks // GROWTH_TICKS
        self._size = least if self._is_paused else max(least, CHUNKS_MAX)

    def expedite(self) -> None:
        """Stops pausing after slow acknowledgements, so that the stream runs at full speed."""
        self._is_expedited = True

    def tick(self) -> None:
        """Advances time, and ends any pause."""
        self._ticks += 1
        self._is_paused = False
