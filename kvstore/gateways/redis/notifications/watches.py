"""Watches a changing set of prefixes, such as the databases that a user may read."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from typing import Final

from kvstore import AsyncClient, AsyncWatch, Change, ChangeKind, KVStoreError
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.layout import KeyLayout

_CATCH_UP_S: Final = 0.005
"""How often a watch with changes to deliver checks whether the other watches have caught up."""


def expired_in(layout: KeyLayout, change: Change[bytes]) -> int | None:
    """Returns the database of a change to one, if the change is the expiry of a Redis key."""
    if change.kind is not ChangeKind.EXPIRY:
        return None
    database = layout.database_of(change.key)
    return database if change.key < layout.key_range(database)[1] else None


class WatchGroup:
    """Runs one watch for each prefix, and delivers their changes to one function."""

    def __init__(
        self,
        client: AsyncClient,
        on_change: Callable[[Change[bytes]], None],
        on_lost: Callable[[bytes, KVStoreError], None],
        *,
        has_messages: bool,
        ignored: bytes = b"",
    ) -> None:
        """`on_lost` takes a prefix whose watch has failed. The next `follow` starts it again.

        With `has_messages`, changes have values, and those of one partition are delivered in the
        order of their commits, whatever their prefixes. The nodes do not send the changes under
        the longer prefix `ignored`.
        """
        self._client = client
        self._on_change = on_change
        self._on_lost = on_lost
        self._has_messages = has_messages
        self._ignored = ignored
        self._followers: dict[bytes, asyncio.Task[None]] = {}
        self._starts: dict[bytes, asyncio.Future[KVStoreError | None]] = {}
        """Each completes when its watch runs, or with the reason why the watch has not started."""
        self._tasks: set[asyncio.Task[None]] = set()
        self._running: list[AsyncWatch[bytes]] = []
        self._pending: list[Change[bytes]] = []
        """The changes that wait for other watches to catch up, newest first."""

    @property
    def is_watching(self) -> bool:
        """Whether any watch runs."""
        return bool(self._running)

    def follow(self, prefixes: Collection[bytes]) -> None:
        """Starts the watches of `prefixes` that do not run yet, and stops all others."""
        for prefix in [each for each in self._followers if each not in prefixes]:
            self._followers[prefix].cancel()
            self._forget(prefix, None)
        for prefix in prefixes:
            if prefix not in self._followers:
                self._starts[prefix] = asyncio.get_running_loop().create_future()
                task = self._followers[prefix] = asyncio.create_task(self._run(prefix))
                self._tasks.add(task)
                task.add_done_callback(self._tasks.discard)

    async def wait_started(self) -> None:
        """Waits until all watches run. Raises the error of a watch that could not start."""
        for start in list(self._starts.values()):
            if problem := await asyncio.shield(start):
                raise problem

    async def aclose(self) -> None:
        """Stops all watches, and waits until they have closed."""
        self.follow(())
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _forget(self, prefix: bytes, problem: KVStoreError | None) -> None:
        del self._followers[prefix]
        if not (start := self._starts.pop(prefix)).done():
            start.set_result(problem)

    async def _run(self, prefix: bytes) -> None:
        try:
            watch = self._client.watch(prefix=prefix, keys_only=not self._has_messages)
            if self._ignored.startswith(prefix):
                gateway_hooks.leave_out(watch, self._ignored)
            async with watch:
                self._starts[prefix].set_result(None)
                self._running.append(watch)
                try:
                    await self._deliver_all(watch)
                finally:
                    self._running.remove(watch)
        except KVStoreError as problem:
            if self._followers.get(prefix) is asyncio.current_task():
                self._forget(prefix, problem)
                self._on_lost(prefix, problem)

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
