"""Uses a watch to notify a client that waits for a lock when its turn has come."""

import asyncio
import contextlib
from collections.abc import Callable

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.lock.lock_queue import HandoverNotice, LockQueue
from kvstore.client.watch.feed import FeedSubscription
from kvstore.client.watch.feeds import feeds_of
from kvstore.client.watch.subscribers import PartitionProgress
from kvstore.errors import ClusterReplaced, KVStoreError


class HandoverWatch:
    """Watches a waiter's entry in a lock's queue, to learn when the lock is handed to it."""

    def __init__(self, queue: LockQueue, on_replaced: Callable[[ClusterReplaced], None]) -> None:
        """Creates a watch for handovers of the lock whose waiters are in `queue`.

        `on_replaced` is called if a different cluster now responds at the client's addresses.
        """
        self._queue = queue
        self._on_replaced = on_replaced
        self._arrived = asyncio.Event()
        self._subscription: FeedSubscription | None = None
        self._has_started = False
        self._notice: HandoverNotice | None = None

    @property
    def is_live(self) -> bool:
        """Whether the watch is running, so that it will report a handover."""
        return (
            self._has_started and self._subscription is not None and not self._subscription.is_over
        )

    async def start(
        self, core: ClientCore, entry_key: bytes, revision: int, timeout_s: float
    ) -> None:
        """Starts watching the lock queue entry `entry_key`; waits up to `timeout_s` for the start.

        The watch begins at `revision` or at the current position of the client's shared change
        stream, whichever is later. Missing earlier changes is harmless, because the waiter
        detects them on its next attempt to take the lock.
        """
        if self._subscription is None or self._subscription.is_over:
            dispatcher, _ = await core.begin(timeout_s)
            feed = feeds_of(core, dispatcher).feed()
            partition: int = dispatcher.partition_of(entry_key)
            position = {partition: max(revision, feed.subscribers.positions.get(partition, 0))}
            self._has_started = False
            self._subscription = feed.subscribe(
                [(entry_key, entry_key + b"\0")],
                position,
                self._on_update,
                self._on_failure,
                events_only=True,
            )
        try:
            await self._subscription.wait_started(timeout_s)
            self._has_started = True
        except KVStoreError:
            if self._subscription.is_over:  # rejected: do not retry immediately
                await asyncio.sleep(timeout_s)

    async def wait(self, timeout_s: float) -> HandoverNotice | None:
        """Returns the next notification, or None on timeout or at the end of the stream."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._arrived.wait()
        self._arrived.clear()
        notice, self._notice = self._notice, None
        return notice

    def close(self) -> None:
        """Stops watching."""
        if self._subscription is not None:
            self._subscription.close()

    def _on_update(self, progress: PartitionProgress) -> bool:
        for change in progress.events:
            notice = self._queue.notice_in(change)
            if notice is not None:
                self._notice = notice
                self._arrived.set()
        return True

    def _on_failure(self, problem: Exception) -> None:
        self._arrived.set()
        if isinstance(problem, ClusterReplaced):
            self._on_replaced(problem)
