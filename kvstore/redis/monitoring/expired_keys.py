"""Counts expired keys for INFO. That takes a watch, which runs only while a tool polls."""

from __future__ import annotations

import asyncio
from typing import Final

from kvstore.redis.core.store import UserStore
from kvstore.redis.notifications.expiries import ExpiryWatch

IDLE_S: Final = 600.0
"""Counting ends this long after the last request for it."""
_START_S: Final = 2.0


class ExpiredKeys:
    """The number of keys that have expired in the databases that one user may read."""

    def __init__(self, store: UserStore) -> None:
        self._count = 0
        self._watch = ExpiryWatch(store.client, store.layout, self._add, lambda _problem: None)
        self._timer: asyncio.TimerHandle | None = None

    @property
    def count(self) -> int | None:
        """The expiries that were counted so far, or None while they are not being counted."""
        return self._count if self._watch.is_watching else None

    async def keep_counting(self) -> None:
        """Counts for the next IDLE_S. Waits briefly if the watch has yet to start."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._watch.stop)
        await asyncio.wait([self._watch.start()], timeout=_START_S)

    def reset(self) -> None:
        """Continues from 0."""
        self._count = 0

    async def aclose(self) -> None:
        """Stops counting."""
        if self._timer is not None:
            self._timer.cancel()
        await self._watch.aclose()

    def _add(self, _database: int, _key: bytes) -> None:
        self._count += 1
