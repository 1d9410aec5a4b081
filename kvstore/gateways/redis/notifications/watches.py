"""Watches a changing set of prefixes, such as the databases that a user may read."""

import asyncio
from collections.abc import Callable
from typing import Final

from kvstore import AsyncClient, AsyncWatch, Change, ChangeKind
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.followers import Followers, OnStart
from kvstore.gateways.redis.core.layout import KeyLayout

_CATCH_UP_S: Final = 0.005
"""How often a watch with changes to deliver checks whether the other watches have caught up."""


def expired_in(layout: KeyLayout, change: Change[bytes]) -> int | None:
    """Returns the database of a change to one, if the change is the expiry of a Redis key."""
    if change.kind is not ChangeKind.EXPIRY:
        return None
    database = layout.database_of(change.key)
    return database if change.key < layout.key_range(database)[1] else None


class WatchGroup(Followers[bytes]):
    """Runs one watch for each prefix, and delivers their changes to one function."""

    def __init__(
        self,
        client: AsyncClient,
        on_change: Callable[[Change[bytes]], None],
        on_lost: Callable[[bytes, Exception], None],
        *,
        has_messages: bool,
        ignored: bytes = b"",
    ) -> None:
        """`on_lost` takes a prefix whose watch has failed. The next `follow` starts it again.

        With `has_messages`, changes have values, and those of one partition are delivered in the
        order of their commits, whatever their prefixes. The nodes do not send the changes under
        the longer prefix `ignored`.
        """
        super().__init__(self._watch_prefix, on_lost)
        self._client = client
        self._on_change = on_change
        self._has_messages = has_messages
        self._ignored = ignored
        self._running: list[AsyncWatch[bytes]] = []
        self._pending: list[Change[bytes]] = []
        """The changes that wait for other watches to catch up, newest first."""

    @property
    def is_watching(self) -> bool:
        """Whether any watch runs."""
        return bool(self._running)

    async def _watch_prefix(self, prefix: bytes, on_start: OnStart) -> None:
        watch = self._client.watch(prefix=prefix, keys_only=not self._has_messages)
        if self._ignored.startswith(prefix):
            gateway_hooks.leave_out(watch, self._ignored)
        async with watch:
            on_start()
            self._running.append(watch)
            try:
                await self._deliver_all(watch)
            finally:
                self._running.remove(watch)

    async def _deliver_all(self, watch: AsyncWatch[bytes]) -> None:
        while changes := await watch.take():
            if self._has_messages and (len(self._running) > 1 or self._pending):
                self._pending += changes
                self._pending.sort(key=lambda each: each.revision, reverse=True)
                while not self._deliver_through(changes[-1].revision):  # noqa: ASYNC110
                    await asyncio.sleep(_CATCH_UP_S)
            else:
                for change in changes:
                    self._on_change(change)

    def _deliver_through(self, revision: int) -> bool:
        """Delivers the pending changes that every watch has passed. Returns whether none is left
        up to `revision`.
        """
        positions, pending = [watch.progress for watch in self._running], self._pending
        while pending and all(
            each.get(pending[-1].partition, pending[-1].revision) >= pending[-1].revision
            for each in positions
        ):
            self._on_change(pending.pop())
        return not pending or pending[-1].revision > revision
