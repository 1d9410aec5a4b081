"""Flow control for snapshots, which gives client traffic priority."""

from typing import Final

CHUNKS_MAX: Final = 2
PROMPT_S: Final = 0.002
"""An acknowledgement is prompt if it takes at most this much longer than the fastest one."""
GROWTH_TICKS: Final = 1200
"""The minimum rate grows by one chunk per tick each time this many ticks pass: a minute by
default."""


class SendWindow:
    """Decides how many chunks one snapshot stream may send.

    While acknowledgements are prompt, the stream sends without pausing, so the sender reads
    the next chunk while the receiver writes the previous one. After a late acknowledgement
    the stream sends one chunk per tick. So an idle machine copies at full speed, and a busy
    machine copies slowly. That chunk does not wait for the previous one's acknowledgement: a thin
    link also makes acknowledgements late, and would then idle half of the time.

    The transfer must not drag on, because the log cannot be compacted until it ends. So the
    number of chunks per tick grows by one for each minute of the transfer. After a call to
    `expedite`, the stream is no longer throttled.

    An acknowledgement is late only relative to the fastest one so far. So a distant node,
    whose acknowledgements are all equally slow, is not throttled.
    """

    def __init__(self) -> None:
        self._size = 1  # start small: the receiver may refuse the stream
        self._fastest_s = float("inf")
        self._is_throttled = False
        self._is_expedited = False
        self._ticks = 0
        self._sent_in_tick = 0

    def may_send(self, in_flight: int) -> bool:
        """Returns whether a stream with `in_flight` unacknowledged chunks may send another."""
        if self._is_throttled and not self._is_expedited and self._sent_in_tick >= self._per_tick:
            return False
        return in_flight < self._size

    def on_sent(self) -> None:
        """Counts a chunk that the stream has sent."""
        self._sent_in_tick += 1

    def on_ack(self, took_s: float) -> None:
        """Adjusts the window to an acknowledgement that took `took_s`."""
        self._fastest_s = min(self._fastest_s, took_s)
        self._is_throttled = took_s > self._fastest_s + PROMPT_S
        self._size = max(self._per_tick, CHUNKS_MAX)

    def expedite(self) -> None:
        """Ignores late acknowledgements from now on, so that the stream runs at full speed."""
        self._is_expedited = True

    def tick(self) -> None:
        """Advances time, so that a throttled stream may send again."""
        self._ticks += 1
        self._sent_in_tick = 0

    @property
    def _per_tick(self) -> int:
        return 1 + self._ticks // GROWTH_TICKS
