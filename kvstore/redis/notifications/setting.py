"""The setting `notify-keyspace-events`, which is stored in the cluster for all gateways.

Each gateway polls the setting in the background, so no command waits for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import structlog

from kvstore import KVStoreError, PermissionDenied, ReadOnly, Unauthenticated
from kvstore.redis.core.store import UserStore
from kvstore.redis.notifications.channels import EVENTS, SETTING

POLL_S: Final = 1.0
SPREAD_S: Final = 1.5
"""How long a change takes to reach every gateway that is in contact with the cluster."""
_RIGHTS_S: Final = 30.0
"""How long the gateway relies on what it has found out about the user's permissions."""

_ALL: Final = b"g$lshzxetd"
"""The classes of events that `A` stands for."""
_OTHERS: Final = b"nKEm"
_PUBLISHED: Final = b"g$lshztnm"
"""The classes of events that commands publish. Subscribers find expiries by themselves."""

_log: Final = structlog.get_logger("kvstore.redis")


def parse_flags(text: bytes) -> bytes | None:
    """Returns the flags of `text` in order and with `A` spelled out, or None if one is unknown."""
    given = set(text.replace(b"A", _ALL))
    flags = bytes(each for each in _ALL + _OTHERS if each in given)
    return flags if len(flags) == len(given) else None


class NotificationSetting:
    """One user's view of the setting. Keeps `store.notified` up to date.

    Notifications are off for a user who may not read the setting. A user who may not publish
    causes no events, and can still write.
    """

    def __init__(self, store: UserStore) -> None:
        self.flags = b""
        self.on_refreshed: Callable[[], object] = lambda: None
        self._store = store
        self._key = store.layout.channel(SETTING)
        self._clock = asyncio.get_running_loop().time
        self._lock = asyncio.Lock()
        self._pause_s = POLL_S
        self._may_publish = True
        self._rights_known_until_s = 0.0

    @property
    def text(self) -> bytes:
        """The setting as CONFIG GET returns it."""
        return self.flags.replace(_ALL, b"A")

    @property
    def includes_expiries(self) -> bool:
        """Whether subscribers get the event `expired`."""
        return self._selects(b"x")

    async def change(self, flags: bytes) -> None:
        """Stores `flags`, and waits until the other gateways have seen them."""
        await self.refresh()
        if flags != self.flags:
            if flags:
                await self._store.client.put(self._key, flags)
            else:
                await self._store.client.delete(self._key)
            await asyncio.gather(self.refresh(), asyncio.sleep(SPREAD_S))

    async def refresh(self) -> None:
        """Reads the setting. Raises KVStoreError if the cluster does not answer."""
        async with self._lock:  # an older read must not undo a newer one
            try:
                stored, self._pause_s = await self._store.client.get(self._key), POLL_S
            except (PermissionDenied, Unauthenticated):
                stored, self._pause_s = None, _RIGHTS_S
            self.flags = parse_flags(stored or b"") or b""
            publishes = self._selects(_PUBLISHED) and await self._check_may_publish()
            self._store.notified = self.flags if publishes else b""
            self.on_refreshed()

    async def load(self) -> None:
        """Reads the setting, or keeps the last one if the channels' partition does not answer."""
        with suppress(KVStoreError):
            await self.refresh()

    async def poll_forever(self) -> None:
        """Refreshes the setting until it is cancelled."""
        while True:
            await asyncio.sleep(self._pause_s)
            await self.load()

    def _selects(self, classes: bytes) -> bool:
        flags = set(self.flags)
        return not flags.isdisjoint(b"KE") and not flags.isdisjoint(classes)

    async def _check_may_publish(self) -> bool:
        """Returns whether the user may publish events, by deleting a key that never exists."""
        if self._clock() >= self._rights_known_until_s:
            try:
                await self._store.client.delete(self._store.layout.channel(EVENTS))
            except PermissionDenied as denial:
                if self._may_publish:
                    _log.warning("a user's commands cause no notifications", reason=str(denial))
                self._may_publish = False
            except ReadOnly:
                return False  # ask again at the next poll, since a promotion ends this
            except KVStoreError:
                return self._may_publish
            else:
                self._may_publish = True
            self._rights_known_until_s = self._clock() + _RIGHTS_S
        return self._may_publish
