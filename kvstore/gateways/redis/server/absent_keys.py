"""Tells EXEC whether a key that was absent at WATCH has existed since.

An absent key has no revision, so only the history of its partition shows that it was created and
deleted again, as a lock is.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import aclosing
from typing import Final

from kvstore import AsyncWatch, HistoryGone, WatchesDisabled
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.store import UserStore

_WATCHES_MAX: Final = 16
"""The most watches at a time. More keys of one WATCH share a watch of their range, if the user may
read all of it."""


class AbsentKeys:
    """The absent keys of one connection's WATCH commands, with their positions in the history."""

    def __init__(self, store: UserStore) -> None:
        self._store = store
        self._cursors: list[tuple[str, Collection[bytes]]] = []

    async def add(self, keys: Collection[bytes]) -> None:
        """Remembers that `keys` are absent now. Does nothing if the cluster keeps no history."""
        may_read = self._store.rights.reads.has_range
        share_a_watch = len(keys) > _WATCHES_MAX and may_read(min(keys), max(keys) + b"\0")
        groups = [set(keys)] if share_a_watch else [{key} for key in keys]
        cursors: list[str] = []
        for first in range(0, len(groups), _WATCHES_MAX):
            some = groups[first : first + _WATCHES_MAX]
            cursors += await asyncio.gather(*map(self._cursor_of, some))
        self._cursors += [each for each in zip(cursors, groups, strict=True) if each[0]]

    async def have_existed(self) -> bool:
        """Returns whether any of the keys has existed, or the history no longer tells."""
        for first in range(0, len(self._cursors), _WATCHES_MAX):
            some = self._cursors[first : first + _WATCHES_MAX]
            try:
                if any(await asyncio.gather(*(self._has_changed(*each) for each in some))):
                    return True
            except HistoryGone, WatchesDisabled:
                return True
        return False

    async def _cursor_of(self, keys: Collection[bytes]) -> str:
        start, end = min(keys), max(keys) + b"\0"
        watch = await self._store.optional_watches.start(start=start, end=end, keys_only=True)
        if watch is None:
            return ""
        async with aclosing(watch):
            return watch.cursor

    async def _has_changed(self, cursor: str, keys: Collection[bytes]) -> bool:
        async with self._store.client.watch(cursor=cursor, keys_only=True) as watch:
            change = asyncio.create_task(_await_change(watch, keys))
            end = asyncio.create_task(gateway_hooks.catch_up_with_start(watch))
            try:
                await asyncio.wait((change, end), return_when=asyncio.FIRST_COMPLETED)
                (change if change.done() else end).result()
                return change.done()
            finally:
                change.cancel()
                end.cancel()
                await asyncio.gather(change, end, return_exceptions=True)


async def _await_change(watch: AsyncWatch[bytes], keys: Collection[bytes]) -> None:
    while changes := await watch.take():
        if any(each.key in keys for each in changes):
            return
