"""Tells a client's silence from a busy gateway's delay in reading its socket."""

import asyncio
from typing import Final

_TICK_S: Final = 0.02
_SILENT_TICKS: Final = 4


class SilenceClock:
    """Counts timer ticks for all connections, while any of them has had recent input.

    The event loop reads its sockets between any two ticks, however long a turn takes. So input
    that is read several ticks after other input was also sent later.
    """

    def __init__(self) -> None:
        self.ticks = 0
        self._last_tick = 0

    def start(self) -> int:
        """Returns the `ticks` from which a client counts as silent, if it sends nothing more."""
        if self.ticks == self._last_tick:
            asyncio.get_running_loop().call_later(_TICK_S, self._tick)
        self._last_tick = self.ticks + _SILENT_TICKS
        return self._last_tick

    def _tick(self) -> None:
        self.ticks += 1
        if self.ticks < self._last_tick:
            asyncio.get_running_loop().call_later(_TICK_S, self._tick)
