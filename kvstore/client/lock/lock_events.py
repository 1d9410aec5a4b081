"""Notifies a lock's waiter of its turn, through the change stream."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from kvstore.client.dispatch.core import Core
from kvstore.client.lock.lock_queue import Call, LockQueue
from kvstore.client.watch.feed import Following
from kvstore.client.watch.feeds import feeds_of
from kvstore.client.watch.subscribers import PartitionProgress
from kvstore.errors import ClusterReplaced, KVStoreError


class LockNews:
    """Watches a waiter's entry in a lock's queue, to learn when the lock is handed to it."""

    def __init__(self, queue: LockQueue, on_replaced: Callable[[ClusterReplaced], None]) -> None:
        """`on_replaced` is called if another cluster has replaced this one."""
        self._queue = queue
        self._on_replaced = on_replaced
        self._came = asyncio.Event()
        self._following: Following | None = None
        self._has_started = False
        self._call: Call | None = None

    @property
    def is_live(self) -> bool:
        """Whether the watch is running, so that it will report a handover."""
        return self._has_started and self._following is not None and not self._following.is_over

    async def start(self, core: Core, place: bytes, revision: int, timeout_s: float) -> None:
        """Starts watching the queue entry `entry_key`, and waits up to `timeout_s` for that.

        The watch begins at `revision`, or where the client's shared change stream is, if that is
        later. The waiter's next attempt to take the lock detects anything that happened earlier.
        """
        if self._following is None or self._following.is_over:
            dispatcher, _ = await core.begin(timeout_s)
            feed = feeds_of(core, dispatcher).feed()
            partition: int = dispatcher.partition_of(place)
            position = {partition: max(revision, feed.subscribers.through.get(partition, 0))}
            self._has_started = False
            self._following = feed.follow(
                [(place, place + b"\0")], position, self._take, self._end, events_only=True
            )
        try:
            await self._following.started(timeout_s)
            self._has_started = True
        except KVStoreError:
            if self._following.is_over:  # rejected: do not retry immediately
                await asyncio.sleep(timeout_s)

    async def wait(self, timeout_s: float) -> Call | None:
        """Returns the next notification, or None on timeout or at the end of the stream."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._came.wait()
        self._came.clear()
        call, self._call = self._call, None
        return call

    def close(self) -> None:
        """Stops watching."""
        if self._following is not None:
            self._following.close()

    def _take(self, progress: PartitionProgress) -> bool:
        for change in progress.events:
            call = self._queue.call_in(change)
            if call is not None:
                self._call = call
                self._came.set()
        return True

    def _end(self, problem: Exception) -> None:
        self._came.set()
        if isinstance(problem, ClusterReplaced):
            self._on_replaced(problem)
