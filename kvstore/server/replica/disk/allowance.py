"""Limits how long background work reads from the engine in each tick.

The engine counts the time (`Engine.read_s`), so a simulation replays it exactly.
"""

from typing import Final

from kvstore.server.storage.engine.engine import PAGE_S_MAX, Engine

TICK_READ_S_MAX: Final = 2 * PAGE_S_MAX
"""The reading time per tick of each kind of background work: expiry, scrubs and Raft snapshots."""


class TickAllowance:
    """The reading time that one kind of background work has left in this tick."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._left_s = TICK_READ_S_MAX
        self._began_s = 0.0

    def renew(self) -> None:
        """Grants the time of a new tick."""
        self._left_s = TICK_READ_S_MAX
        self.resume()

    def resume(self) -> None:
        """Notes that the work goes on, so that the reads of others in between are not charged."""
        self._began_s = self._engine.read_s

    def charge(self) -> None:
        """Charges the reads since the last call of any method."""
        self._left_s -= self._engine.read_s - self._began_s
        self.resume()

    def has_time(self) -> bool:
        """Charges the reads since the last call, and returns whether another may begin."""
        self.charge()
        return self._left_s > 0
