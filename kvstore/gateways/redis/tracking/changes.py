"""Finds out which keys have changed, from the user's own writes and from watches.

A watch has only keys, and leaves out the pages of collections, because every change of a collection
rewrites its root. A watch is *current* while it proves regularly that it has all acknowledged
changes. Clients may cache only the keys of current watches, but no read waits for one.
"""

import asyncio
from collections.abc import Awaitable, Iterable
from contextlib import aclosing, suppress
from typing import Final

from kvstore import AsyncWatch, KVStoreError, Outcome, PermissionDenied, Unauthenticated
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.followers import Followers, OnStart
from kvstore.gateways.redis.core.observers import WriteMarks
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.tracking.echoes import Echoes
from kvstore.gateways.redis.tracking.table import (
    KeyRange,
    TableBudget,
    TrackedRequest,
    Tracker,
    TrackingTable,
    Writer,
    Writers,
)

CHECK_S: Final = 1.0
"""How often a watch is checked, unless a quarter of the timeout is shorter."""
_REFUSED_S: Final = 30.0
"""The pause after a watch was refused, which the audit log shows as the user's attempt."""
_TAKEN_MAX: Final = 4096


class UserTracking:
    """Feeds one user's TrackingTable. Runs nothing while the user has no tracker."""

    def __init__(self, store: UserStore, budget: TableBudget, timeout_s: float) -> None:
        self.table = TrackingTable(store.layout, budget)
        self._store = store
        self._check_s = min(CHECK_S, timeout_s / 4)
        self._databases: set[int] = set()
        """The databases in which trackers have read."""
        self._followers = Followers(self._watch, self._lose, self._pause_after)
        self._supervisor: asyncio.Task[None] | None = None
        self._echoes = Echoes()

    # --- trackers and their requests

    async def prepare(self, databases: Iterable[int]) -> None:
        """Starts the watches of `databases`, and gives them a moment. Call `add` afterwards."""
        self._databases.update(databases)
        self._update_watches()
        with suppress(TimeoutError):
            await asyncio.wait_for(self._followers.wait_started(), CHECK_S)

    def add(self, tracker: Tracker) -> None:
        """Adds `tracker`, or only its new prefixes."""
        self.table.add(tracker)
        self._update_watches()
        if self._store.observer is None:
            self._store.observer = self
            self._supervisor = asyncio.create_task(self._supervise())

    def remove(self, tracker: Tracker) -> None:
        """Removes `tracker`. The watches end with the last one."""
        self.table.remove(tracker)
        if not self.table.trackers:
            self._stop()

    async def aclose(self) -> None:
        """Ends the watches, and waits until they have closed."""
        self._stop()
        await self._followers.aclose()
        if self._supervisor is not None:
            await asyncio.wait([self._supervisor])

    def begin(self, tracker: Tracker, read: list[bytes], declared: list[bytes]) -> TrackedRequest:
        """Registers a request that will `read` stored keys, and may read the `declared` ones."""
        expected = {key: self.table.is_watched(key) for key in read + declared}
        request = TrackedRequest(self.table, tracker, expected, dict.fromkeys(read))
        self.table.begin(request)
        unwatched = {self._store.layout.database_of(key) for key in expected if not expected[key]}
        if not unwatched <= self._databases:
            self._databases |= unwatched
            self._update_watches()
        return request

    # --- the user's own writes

    def announce_flush(self, writer: Writer) -> None:
        """Invalidates all keys."""
        self.table.invalidate_all(writer)

    async def announce(self, write: Awaitable[WriteMarks], writers: Writers) -> None:
        """Awaits `write`, and invalidates its keys, unless it has certainly failed."""
        self.table.begin_commit(writers)
        try:
            with self._echoes.committing(writers):
                marks = await write
        except KVStoreError as problem:
            if problem.outcome is Outcome.UNKNOWN:
                self.table.invalidate(writers)
            raise
        self._echoes.expect(filter(self.table.is_watched, writers), marks)
        self.table.end_commit(writers)

    # --- watches

    def _stop(self) -> None:
        if self._supervisor is not None:
            self._supervisor.cancel()
        self._followers.follow(())
        self._store.observer = None
        self._databases = set()
        self.table.readable = []
        self.table.watched.clear()
        self._echoes.forget()

    async def _supervise(self) -> None:
        """Follows the user's rights. A tracker of prefixes may cache what any connection has read,
        so it is told to empty its cache again and again while a watch is not current."""
        while True:
            await asyncio.sleep(self._check_s)
            self._update_watches()
            lacks_a_watch = len(self.table.watched) < len(self._followers)
            self.table.settle_missed(includes_broadcasts=lacks_a_watch)
            self.table.announce_overdue()

    def _update_watches(self) -> None:
        """Follows exactly the readable parts of the databases that trackers need."""
        if self.table.prefixes:
            self._databases.update(self._store.layout.databases)
        wanted: list[KeyRange] = []
        for database in sorted(self._databases):
            wanted += self._store.rights.reads.parts_of(*self._store.layout.key_range(database))
        self.table.readable = wanted
        self._followers.follow(wanted)
        for keys in self.table.watched.difference(wanted):
            self._lose(keys)

    def _lose(self, keys: KeyRange, _problem: Exception | None = None) -> None:
        if keys in self.table.watched:
            self.table.watched.remove(keys)
            self._echoes.forget()  # after a rollback, revisions repeat
            self.table.invalidate_all()

    def _pause_after(self, problem: Exception) -> float:
        is_refused = isinstance(problem, PermissionDenied | Unauthenticated)
        return _REFUSED_S if is_refused else self._check_s

    async def _watch(self, keys: KeyRange, on_start: OnStart) -> None:
        """Delivers the changes of `keys` until their watch fails or falls behind."""
        start, end = keys
        watch = self._store.client.watch(start=start, end=end, keys_only=True)
        async with aclosing(watch), watch:  # closes it even if its start is cancelled
            self.table.watched.add(keys)
            self.table.settle_missed(includes_broadcasts=True)
            on_start()
            async with asyncio.TaskGroup() as group:
                group.create_task(self._deliver(watch))
                await self._keep_checking(watch)

    async def _keep_checking(self, watch: AsyncWatch[bytes]) -> None:
        """Raises once `watch` has been behind for the timeout. All watches are checked at the same
        moments, so that they share their requests."""
        while True:
            await asyncio.sleep(self._check_s - asyncio.get_running_loop().time() % self._check_s)
            await gateway_hooks.catch_up(watch)

    async def _deliver(self, watch: AsyncWatch[bytes]) -> None:
        while changes := await watch.take(_TAKEN_MAX):
            keys = await self._echoes.keys_changed_by_others(changes)
            self.table.invalidate(keys)
            self.table.broadcast(keys)
