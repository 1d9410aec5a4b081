"""Keeps blocked commands waiting, and runs them again when one of their keys changes.

A waiter first watches its keys and then tries again, so it misses no change. The waiters of a key
try in the order of their arrival. Each attempt is an ordinary transaction, so two gateways never
deliver the same element.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from kvstore import AsyncClient, ChangeKind, HistoryGone, KVStoreError, ReadOnly
from kvstore.redis.core.command import CommandCall
from kvstore.redis.core.replies import NULL_ARRAY, RedisError
from kvstore.redis.core.transaction import CommandBlocked
from kvstore.redis.server.failures import is_temporary
from kvstore.redis.server.job import JobReplies, JobRequest, JobResult
from kvstore.redis.server.scheduler import JobScheduler

RETRY_S: Final = 0.2
"""The pause after the cluster was unavailable."""


class BlockedCommand:
    """A blocking command, such as BLPOP, that runs again whenever one of its keys changes."""

    def __init__(self, work: JobRequest, blocked: CommandBlocked, scheduler: JobScheduler) -> None:
        (call,) = work.calls
        if blocked.arguments is not None:
            call = CommandCall(call.command, blocked.arguments)
        self.result: asyncio.Future[JobResult] = asyncio.get_running_loop().create_future()
        self.keys = dict.fromkeys(blocked.keys)
        self.timeout_s = blocked.timeout_s
        self._work = work._replace(calls=[call])
        self._has_destination = len(call.keys) > len(blocked.keys)
        self._scheduler = scheduler
        self.attempt: asyncio.Future[JobResult] | None = None
        self._has_missed_a_change = False
        self._fallback_result: JobResult | None = None

    def wake(self) -> None:
        """Tries the command again."""
        if self.attempt is not None:
            self._has_missed_a_change = True
        elif not self.result.done():
            self._has_missed_a_change = False
            self.attempt = self._scheduler.submit(self._work)
            self.attempt.add_done_callback(self._on_attempt_done)

    def end(self, problem: Exception | None = None) -> None:
        """Ends the wait with `problem`, or else as if it had timed out.

        An attempt in progress may have popped an element, so its result takes precedence.
        """
        self._fallback_result = problem or JobReplies([NULL_ARRAY], self._work.database)
        if self.attempt is None:
            self._finish(self._fallback_result)

    def abandon(self) -> None:
        """Ends the wait of a disconnected client, and cancels any attempt that has not started."""
        self.end()
        if self.attempt is not None:
            self.attempt.cancel()

    def _on_attempt_done(self, attempt: asyncio.Future[JobResult]) -> None:
        self.attempt = None
        result = None if attempt.cancelled() else attempt.result()
        if result is not None and not self._should_keep_waiting(result):
            self._finish(result)
        elif self._fallback_result is not None:
            self._finish(self._fallback_result)
        elif self._has_missed_a_change:
            self.wake()
        elif isinstance(result, KVStoreError):
            asyncio.get_running_loop().call_later(RETRY_S, self.wake)

    def _should_keep_waiting(self, result: JobResult) -> bool:
        """Returns whether the command stays blocked after an attempt with this `result`."""
        if isinstance(result, Exception):
            # A restore makes a prefix read-only for a while, and its writes wake the waiters.
            return isinstance(result, CommandBlocked | ReadOnly) or is_temporary(result)
        # A value of another type under a key does not end the wait.
        (reply,) = result.replies
        is_wrong_type = isinstance(reply, RedisError) and str(reply).startswith("WRONGTYPE")
        return is_wrong_type and not self._has_destination

    def _finish(self, result: JobResult) -> None:
        if not self.result.done():
            self.result.set_result(result)


@dataclass(slots=True)
class _WatchedKey:
    """The task that watches one key for changes, and the blocked commands that wait for it."""

    task: asyncio.Task[None]
    waiters: dict[BlockedCommand, None] = field(default_factory=dict)
    is_wake_scheduled: bool = False

    def wake(self, _attempts: object = None) -> None:
        self.is_wake_scheduled = False
        for waiter in self.waiters:
            waiter.wake()


class BlockedCommands:
    """The blocked commands of one user. Commands that wait for the same key share one watch."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self._keys: dict[bytes, _WatchedKey] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def wait(self, waiter: BlockedCommand) -> JobResult:
        """Waits until `waiter` has a result, and returns that result."""
        already_watched = [key for key in waiter.keys if key in self._keys]
        for key in waiter.keys:
            if key not in self._keys:
                task = asyncio.create_task(self._watch(key))
                self._keys[key] = _WatchedKey(task)
                self._tasks.add(task)
                task.add_done_callback(partial(self._on_watch_done, key))
            self._keys[key].waiters[waiter] = None
        self.wake(already_watched)  # they may have changed since the command's first attempt
        timer = None
        if waiter.timeout_s is not None:
            timer = asyncio.get_running_loop().call_later(waiter.timeout_s, waiter.end)
        try:
            return await waiter.result
        finally:
            if timer is not None:
                timer.cancel()
            self._remove(waiter)

    def wake(self, keys: Iterable[bytes]) -> None:
        """Wakes the commands that are blocked on `keys`, which are given as stored in the cluster.

        If any command blocked on a key is already being retried, the wake-up for that key is
        delayed until the retry finishes, so that no command overtakes an earlier one.
        """
        if not self._keys:
            return
        for key in keys:
            watched = self._keys.get(key)
            if watched is None or watched.is_wake_scheduled:
                continue
            attempts = [each.attempt for each in watched.waiters if each.attempt is not None]
            if attempts:
                watched.is_wake_scheduled = True
                asyncio.gather(*attempts, return_exceptions=True).add_done_callback(watched.wake)
            else:
                watched.wake()

    async def aclose(self) -> None:
        """Waits for the watches to close. All waiters must have ended."""
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _remove(self, waiter: BlockedCommand) -> None:
        for key in waiter.keys:
            watched = self._keys.get(key)
            if watched is not None:
                watched.waiters.pop(waiter, None)
                if not watched.waiters:
                    self._keys.pop(key).task.cancel()

    async def _watch(self, key: bytes) -> None:
        while True:
            try:
                async with self._client.watch(key, keys_only=True) as watch:
                    self.wake([key])
                    while changes := await watch.take():
                        if any(change.kind is ChangeKind.PUT for change in changes):
                            self.wake([key])
            except KVStoreError as problem:
                if not is_temporary(problem) and not isinstance(problem, HistoryGone):
                    raise
            await asyncio.sleep(RETRY_S)

    def _on_watch_done(self, key: bytes, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        problem = None if task.cancelled() else task.exception()
        if isinstance(problem, Exception) and key in self._keys and self._keys[key].task is task:
            for waiter in self._keys.pop(key).waiters:
                waiter.end(problem)
