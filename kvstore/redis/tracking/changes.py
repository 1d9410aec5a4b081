"""Finds out which keys have changed, from the user's own writes and from watches.

A watch has only keys, and leaves out the pages of collections, because every change of a collection
rewrites its root. A watch is *current* while it proves regularly that it has all acknowledged
changes. Clients may cache only the keys of current watches, but no read waits for one.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Awaitable, Iterable, Mapping
from contextlib import aclosing
from typing import Final

from kvstore import AsyncWatch, ChangeKind, KVStoreError, Outcome, PermissionDenied, Unauthenticated
from kvstore.client import gateway_hooks
from kvstore.redis.core.layout import DATABASES
from kvstore.redis.core.observers import WriteMarks
from kvstore.redis.core.store import UserStore
from kvstore.redis.tracking.table import TableBudget, TrackedRequest, Tracker, TrackingTable, Writer

CHECK_S: Final = 1.0
"""How often a watch is checked, unless a quarter of the timeout is shorter."""
_REFUSED_S: Final = 30.0
"""The pause after a watch was refused, which the audit log shows as the user's attempt."""
_ECHO_WAIT_S: Final = 0.1
"""How long a change waits for the response to a write of its key, whose echo it may be."""
_ECHOES_MAX: Final = 4096
_TAKEN_MAX: Final = 4096

KeyRange = tuple[bytes, bytes]


class UserTracking:
    """Feeds one user's TrackingTable. Runs nothing while the user has no tracker."""

    def __init__(self, store: UserStore, budget: TableBudget, timeout_s: float) -> None:
        self.table = TrackingTable(store.layout, budget)
        self._store = store
        self._check_s = min(CHECK_S, timeout_s / 4)
        self._databases: set[int] = set()
        """The databases in which trackers have read."""
        self._followers: dict[KeyRange, asyncio.Task[None]] = {}
        self._starting: set[asyncio.Future[None]] = set()
        self._current: set[KeyRange] = set()
        self._tasks: set[asyncio.Task[None]] = set()
        self._writing: dict[asyncio.Future[None], Mapping[bytes, Writer]] = {}
        self._echoes: OrderedDict[tuple[bytes, int | str | None], bool] = OrderedDict()
        """The changes that were announced at their commit, and that a watch has yet to report."""

    async def prepare(self, databases: Iterable[int]) -> None:
        """Starts the watches of `databases`, and gives them a moment. Call `add` afterwards."""
        self._databases.update(databases)
        self._update_watches()
        if self._starting:
            await asyncio.wait(self._starting, timeout=CHECK_S)

    def add(self, tracker: Tracker) -> None:
        """Adds `tracker`, or only its new prefixes."""
        self.table.add(tracker)
        self._update_watches()
        if self._store.observer is None:
            self._store.observer = self
            self._start(self._supervise())

    def remove(self, tracker: Tracker) -> None:
        """Removes `tracker`. The watches end with the last one."""
        self.table.remove(tracker)
        if not self.table.trackers:
            self._stop()

    async def aclose(self) -> None:
        """Ends the watches, and waits until they have closed."""
        self._stop()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def begin(self, tracker: Tracker, read: list[bytes], declared: list[bytes]) -> TrackedRequest:
        """Registers a request that will `read` stored keys, and may read the `declared` ones."""
        expected = {key: self._is_covered(key) for key in read + declared}
        request = TrackedRequest(self.table, tracker, expected, dict.fromkeys(read))
        self.table.begin(request)
        unwatched = {self._store.layout.database_of(key) for key in expected if not expected[key]}
        if not unwatched <= self._databases:
            self._databases |= unwatched
            self._update_watches()
        return request

    def announce_flush(self, writer: Writer) -> None:
        """Invalidates all keys."""
        self.table.invalidate_all(writer)

    async def announce(self, write: Awaitable[WriteMarks], writers: Mapping[bytes, Writer]) -> None:
        """Awaits `write`, and invalidates its keys at once, unless it has certainly failed."""
        done = asyncio.get_running_loop().create_future()
        self._writing[done] = writers
        try:
            marks = await write
        except KVStoreError as problem:
            if problem.outcome is Outcome.UNKNOWN:
                self.table.invalidate(dict.fromkeys(writers))
            raise
        finally:
            del self._writing[done]
            done.set_result(None)
        covered = {key: each for key, each in writers.items() if self._is_covered(key)}
        for key in covered:
            self._echoes[key, marks if isinstance(marks, str) else marks.get(key, 0)] = True
            if len(self._echoes) > _ECHOES_MAX:
                self._echoes.popitem(last=False)
        self.table.invalidate(writers)
        self.table.broadcast(covered)

    def _is_covered(self, key: bytes) -> bool:
        return any(start <= key < end for start, end in self._current)

    def _start(self, job: Awaitable[None]) -> asyncio.Task[None]:
        task = asyncio.ensure_future(job)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        self._store.observer, self._followers, self._databases = None, {}, set()
        self._starting = set()
        self._current.clear()
        self._echoes.clear()

    async def _supervise(self) -> None:
        """Follows the user's rights. A tracker of prefixes may cache what any connection has read,
        so it is told to empty its cache again and again while a watch is not current."""
        while True:
            await asyncio.sleep(self._check_s)
            self._update_watches()
            self.table.settle_missed(includes_broadcasts=len(self._current) < len(self._followers))

    def _update_watches(self) -> None:
        if self.table.prefixes:
            self._databases.update(range(DATABASES))
        ranges = map(self._store.layout.key_range, sorted(self._databases))
        wanted = dict.fromkeys(
            part for each in ranges for part in self._store.rights.reads.parts_of(*each)
        )
        for keys in [each for each in self._followers if each not in wanted]:
            self._followers.pop(keys).cancel()
            self._lose(keys)
        for keys in wanted:
            if keys not in self._followers:
                self._starting.add(started := asyncio.get_running_loop().create_future())
                started.add_done_callback(self._starting.discard)
                self._followers[keys] = self._start(self._follow(keys, started))

    def _lose(self, keys: KeyRange) -> None:
        if keys in self._current:
            self._current.remove(keys)
            self._echoes.clear()  # after a rollback, revisions repeat
            self.table.invalidate_all()

    async def _follow(self, keys: KeyRange, started: asyncio.Future[None]) -> None:
        while True:
            pause_s = self._check_s
            watch = self._store.client.watch(start=keys[0], end=keys[1], keys_only=True)
            try:
                async with aclosing(watch), watch:  # closes it even if its start is cancelled
                    self._current.add(keys)
                    self.table.settle_missed(includes_broadcasts=True)
                    started.cancel()
                    async with asyncio.TaskGroup() as group:
                        group.create_task(self._deliver(watch))
                        await self._keep_checking(watch)
            except* (PermissionDenied, Unauthenticated):
                pause_s = _REFUSED_S
            except* KVStoreError:
                pass
            finally:
                started.cancel()
                if is_wanted := self._followers.get(keys) is asyncio.current_task():
                    self._lose(keys)
            if not is_wanted:  # a TaskGroup that is ending with an error swallows a cancellation
                return
            await asyncio.sleep(pause_s)

    async def _keep_checking(self, watch: AsyncWatch[bytes]) -> None:
        """Raises once `watch` has been behind for the timeout. All watches are checked at the same
        moments, so that they share their requests."""
        while True:
            await asyncio.sleep(self._check_s - asyncio.get_running_loop().time() % self._check_s)
            await gateway_hooks.catch_up(watch)

    async def _deliver(self, watch: AsyncWatch[bytes]) -> None:
        while changes := await watch.take(_TAKEN_MAX):
            keys = {change.key for change in changes}
            racing = [done for done, each in self._writing.items() if not keys.isdisjoint(each)]
            if racing:
                await asyncio.wait(racing, timeout=_ECHO_WAIT_S)
            changed: dict[bytes, Writer] = {
                change.key: None
                for change in changes
                if change.kind is ChangeKind.EXPIRY
                or not (
                    self._echoes.pop((change.key, change.revision), False)
                    or self._echoes.pop((change.key, change.transaction), False)
                )
            }
            self.table.invalidate(changed)
            self.table.broadcast(changed)
