"""Counts expired keys for INFO. That takes a watch, which runs only while a tool polls."""

import asyncio
from contextlib import suppress
from typing import Final

from kvstore import Change, KVStoreError
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.notifications.setting import NotificationSetting
from kvstore.gateways.redis.notifications.watches import WatchGroup, expired_in

IDLE_S: Final = 600.0
"""Counting ends this long after the last request for it."""
_START_S: Final = 2.0


class ExpiredKeys:
    """The number of keys that have expired in the databases that one user may read."""

    def __init__(self, store: UserStore, setting: NotificationSetting) -> None:
        self._count = 0
        self._layout = store.layout
        self._setting = setting
        self._watch = WatchGroup(store.client, self._add, lambda *_lost: None, has_messages=False)
        self._timer: asyncio.TimerHandle | None = None

    @property
    def count(self) -> int | None:
        """The expiries that were counted so far, or None while they are not being counted."""
        return self._count if self._watch.is_watching else None

    async def keep_counting(self) -> None:
        """Counts for the next IDLE_S. Waits briefly if the watch has yet to start."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(IDLE_S, self._watch.follow, ())
        self._watch.follow([self._layout.key(each, b"") for each in self._setting.flags])
        with suppress(KVStoreError, TimeoutError):
            await asyncio.wait_for(self._watch.wait_started(), _START_S)

    def reset(self) -> None:
        """Continues from 0."""
        self._count = 0

    async def aclose(self) -> None:
        """Stops counting."""
        if self._timer is not None:
            self._timer.cancel()
        await self._watch.aclose()

    def _add(self, change: Change[bytes]) -> None:
        self._count += expired_in(self._layout, change) is not None
