"""Keeps blocked commands waiting, and watches their keys.

As in Redis, the transaction that writes a key also serves the commands that wait for it, in the
order of their arrival (attempt.py). For writes through other gateways, a watch wakes the key: the
scheduler then runs a transaction that only serves. Either way, no element is delivered twice.

A separate attempt after each push would cost a commit, and later commands could overtake it.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from kvstore import AsyncClient, ChangeKind, HistoryGone, KVStoreError, WatchesDisabled
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.command import CommandCall
from kvstore.gateways.redis.core.followers import Followers, OnStart
from kvstore.gateways.redis.core.replies import NULL_ARRAY
from kvstore.gateways.redis.core.transaction import CommandBlocked
from kvstore.gateways.redis.server.failures import passes_by_itself
from kvstore.gateways.redis.server.job import CommandJob, JobReplies, JobResult

RETRY_S: Final = 0.2
"""The pause after the cluster was unavailable."""
_LINGER_S: Final = 0.5
"""How long a watch outlives its last waiter, which is likely to block again."""
_LINGERING_MAX: Final = 64
_LAST_READ_S: Final = 1.0
"""How long an XREAD that has timed out waits for one last read of its streams."""
_POLLS_MAX: Final = 150
"""Without a history, a key is read so many times, RETRY_S apart, before a watch is tried again."""
_READ_ONLY_CHECK_S: Final = 5.0
"""How often the gateway asks whether the keys of waiting pops have become read-only."""


class BlockedCommand:
    """A blocking command, such as BLPOP, that runs again whenever one of its keys changes."""

    def __init__(
        self, job: CommandJob, blocked: CommandBlocked, stream_ends: Mapping[bytes, int]
    ) -> None:
        self.work = job.work
        (self.call,) = job.work.calls
        if blocked.arguments is not None:
            self.call = CommandCall(self.call.command, blocked.arguments)
        self.result: asyncio.Future[JobResult] = asyncio.get_running_loop().create_future()
        self.keys = dict.fromkeys(blocked.keys)
        self.all_keys = dict.fromkeys(sorted(job.keys)) | self.keys
        """The keys that the command waits for, and its destination."""
        self.timeout_s = blocked.timeout_s
        self.wakes_on_delete = blocked.wakes_on_delete
        self.condition = (
            self.call.command.name.encode(),
            *(blocked.awaited or self.call.arguments),
        )
        """If one command stays blocked, so do the others with the same condition."""
        self.stream_ends = stream_ends
        self.seen: dict[bytes, bytes | None] = {}
        """For each key, the value with which the command has last stayed blocked."""
        self.is_being_served = False
        """Whether a transaction that has not ended is running or has run the command."""
        self.may_have_elements = False
        """Whether the command has blocked in an outage, without finding its keys empty. It must not
        time out before it has."""
        self._fallback_result: JobResult | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether a transaction may serve the command."""
        return not (self.is_being_served or self.result.done() or self.work.is_abandoned())

    def end(self, problem: Exception | None = None) -> None:
        """Ends the wait with `problem`, or else as if it had timed out.

        A transaction in progress may have popped an element, so its result takes precedence.
        """
        timed_out = JobReplies([NULL_ARRAY], self.work.database, self.stream_ends)
        self._fallback_result = problem or timed_out
        if not self.is_being_served:
            self.settle(None)

    def settle(self, result: JobResult | None) -> None:
        """Takes the `result` of a transaction. With None, the command stays blocked."""
        self.is_being_served = False
        if result is None:
            result = self._fallback_result
        if result is not None and not self.result.done():
            self.result.set_result(result)


class JobBlocked(Exception):
    """The result of a job whose command has blocked. Pass `waiter` to `BlockedCommands.wait`."""

    def __init__(self, waiter: BlockedCommand) -> None:
        super().__init__()
        self.waiter = waiter


@dataclass(slots=True)
class _WatchedKey:
    """The blocked commands that wait for one key, and how often this gateway has written it."""

    waiters: dict[BlockedCommand, None] = field(default_factory=dict)
    commits: int = 0


class BlockedCommands:
    """The blocked commands of one user. Commands that wait for the same key share one watch."""

    def __init__(
        self, client: AsyncClient, wake: Callable[[bytes], asyncio.Future[JobResult] | None]
    ) -> None:
        """`wake` schedules a transaction that serves the waiters of a key, and returns its end."""
        self._client = client
        self._wake = wake
        self._keys: dict[bytes, _WatchedKey] = {}
        self._lingering: dict[bytes, asyncio.TimerHandle] = {}
        self._followers = Followers(self._watch, self._on_lost, _pause_after)
        self._read_only_check: asyncio.Task[None] | None = None

    def __bool__(self) -> bool:
        return bool(self._keys)

    def of(self, key: bytes) -> list[BlockedCommand]:
        """Returns the commands that wait for the stored `key`."""
        watched = self._keys.get(key)
        return [] if watched is None else list(watched.waiters)

    def has(self, key: bytes) -> bool:
        """Returns whether any command waits for the stored `key`."""
        watched = self._keys.get(key)
        return watched is not None and bool(watched.waiters)

    def note_commit(self, keys: Iterable[bytes]) -> None:
        """Records that this gateway has written `keys`."""
        for key in keys if self._keys else ():
            if key in self._keys:
                self._keys[key].commits += 1

    def commits_to(self, key: bytes) -> int | None:
        """Returns how often this gateway has written `key` while watching it; None if unwatched."""
        return self._keys[key].commits if key in self._keys else None

    def add(self, waiter: BlockedCommand) -> None:
        """Queues `waiter`. Call before another transaction of this gateway can use its keys."""
        for key in waiter.keys:
            if key not in self._keys:
                self._keys[key] = _WatchedKey()
                self._followers.add(key)
            elif key in self._lingering:
                self._lingering.pop(key).cancel()
            self._keys[key].waiters[waiter] = None
        waiter.result.add_done_callback(lambda _result: self._remove(waiter))
        if self._read_only_check is None or self._read_only_check.done():
            self._read_only_check = asyncio.create_task(self._refuse_read_only_pops())

    async def wait(self, waiter: BlockedCommand) -> JobResult:
        """Waits until `waiter` has a result or times out, and returns the result."""
        try:
            if waiter.timeout_s is not None:
                await asyncio.wait([waiter.result], timeout=waiter.timeout_s)
                if waiter.may_have_elements:
                    await self._try_until_read(waiter)
                if waiter.stream_ends and not waiter.result.done():
                    await self._read_streams_again(waiter)
                waiter.end()
            return await waiter.result
        finally:
            waiter.result.cancel()

    async def _try_until_read(self, waiter: BlockedCommand) -> None:
        """Returns once `waiter` has a result, or transactions have found all its keys empty."""
        while not waiter.result.done():
            reads = asyncio.gather(*filter(None, map(self._wake, waiter.keys)))
            either: list[asyncio.Future[Any]] = [waiter.result, reads]
            await asyncio.wait(either, return_when=asyncio.FIRST_COMPLETED)
            if reads.done() and all(isinstance(each, JobReplies) for each in reads.result()):
                return
            await asyncio.wait([waiter.result], timeout=RETRY_S)

    async def _read_streams_again(self, waiter: BlockedCommand) -> None:
        """Looks for entries that the watch has yet to report. The next `$` would skip them."""
        if reads := [each for each in map(self._wake, waiter.keys) if each is not None]:
            await asyncio.wait(reads, timeout=_LAST_READ_S)

    async def aclose(self) -> None:
        """Closes the watches. All waiters must have ended."""
        for key in list(self._keys):
            self._close(key)
        if self._read_only_check is not None:
            self._read_only_check.cancel()
            await asyncio.wait([self._read_only_check])
        await self._followers.aclose()

    def _remove(self, waiter: BlockedCommand) -> None:
        loop = asyncio.get_running_loop()
        for key in waiter.keys:
            watched = self._keys.get(key)
            if watched is not None and waiter in watched.waiters:
                del watched.waiters[waiter]
                if not watched.waiters:
                    self._lingering[key] = loop.call_later(_LINGER_S, self._close, key)
        while len(self._lingering) > _LINGERING_MAX:
            self._close(next(iter(self._lingering)))

    def _close(self, key: bytes) -> None:
        if key in self._lingering:
            self._lingering.pop(key).cancel()
        del self._keys[key]
        self._followers.discard(key)

    async def _watch(self, key: bytes, on_start: OnStart) -> None:
        try:
            async with self._client.watch(key, keys_only=True) as watch:
                on_start()
                self._wake(key)  # it may have changed since its waiters read it
                while changes := await watch.take():
                    if any(change.kind is ChangeKind.PUT for change in changes) or (
                        not self.has(key) or any(each.wakes_on_delete for each in self.of(key))
                    ):
                        self._wake(key)
        except WatchesDisabled:
            for _ in range(_POLLS_MAX):
                self._wake(key)
                await asyncio.sleep(RETRY_S)
            raise

    def _on_lost(self, key: bytes, problem: Exception) -> None:
        if key not in self._followers:
            for waiter in self.of(key):
                waiter.end(problem)
            self._close(key)

    async def _refuse_read_only_pops(self) -> None:
        """Tells the workers that a switchover has left behind. On empty keys, a pop writes nothing
        that could be refused, and no watch reports that a key has become read-only."""
        while self._keys:
            await asyncio.sleep(_READ_ONLY_CHECK_S)
            if keys := [key for key in self._keys if self._pops_of(key)]:
                with suppress(KVStoreError):
                    refusals = await gateway_hooks.lasting_read_only(self._client, keys)
                    for key, refusal in refusals.items():
                        for waiter in self._pops_of(key):
                            waiter.end(refusal)

    def _pops_of(self, key: bytes) -> list[BlockedCommand]:
        return [each for each in self.of(key) if each.call.command.name != "XREAD"]


def _pause_after(problem: Exception) -> float | None:
    """Returns when to watch a key again, or None if its waiters must get the error."""
    may_pass = passes_by_itself(problem) or isinstance(problem, HistoryGone | WatchesDisabled)
    return RETRY_S if may_pass else None
