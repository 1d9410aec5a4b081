"""What the change stream tells somebody who waits for a lock."""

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
    """Follows one place, until its waiter is given the lock."""

    def __init__(self, queue: LockQueue, on_replaced: Callable[[ClusterReplaced], None]) -> None:
        """`on_replaced` is called if the cluster is gone for good."""
        self._queue = queue
        self._on_replaced = on_replaced
        self._came = asyncio.Event()
        self._following: Following | None = None
        self._has_started = False
        self._call: Call | None = None

    @property
    def is_live(self) -> bool:
        """Whether it will tell."""
        return self._has_started and self._following is not None and not self._following.is_over

    async def start(self, core: Core, place: bytes, revision: int, timeout_s: float) -> None:
        """Waits so long for the cluster to tell of `place`: from `revision` on, or from where the
        feed is, if that is later. The waiter's next try shows what happened before."""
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
            if self._following.is_over:  # refused: do not ask again at once
                await asyncio.sleep(timeout_s)

    async def wait(self, timeout_s: float) -> Call | None:
        """Returns the waiter's call, once. None: none came in time, or the stream has ended."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._came.wait()
        self._came.clear()
        call, self._call = self._call, None
        return call

    def close(self) -> None:
        """There is no need for more."""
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
