"""Acquires a lock, and waits in its queue while the lock is held.

A caller that finds the lock held adds an entry to its queue (lock_queue.py), and watches
that entry to learn when the lock is handed over. Clients of release 0.1.0 notify nobody when they
release a lock, and neither do holders that die. So waiters also poll. Any waiter that finds the
lock free hands it to the first in the queue, so each can poll less often in a long queue.

Entries must be renewed, so only the first few waiters of each client have one. The others wait
inside the client at no cost. Entries sort by their waiter's first attempt, so no waiter loses its
turn.

If the cluster keeps no change history, there are no entries and waiters only poll.

A waiter that gets the lock immediately renews it with its fence. From then on, the lock's partition
rejects the writes of all former holders.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final, cast

from kvstore.client.consistency import Receipt
from kvstore.client.lock.lock_events import LockNews
from kvstore.client.lock.lock_queue import SIGN_TTL_S_MIN, Head, LockQueue
from kvstore.codec.change import Fence
from kvstore.codec.record import Record
from kvstore.errors import (
    ClusterReplaced,
    Fenced,
    InvalidArgument,
    KVStoreError,
    LockTimeout,
    OutcomeUnknown,
)
from kvstore.operations import Compare, Delete, Get, Operation, Put, Touch

if TYPE_CHECKING:
    from kvstore.client.lock.lock_client import LockClient

Moment = tuple[float, float]
"""A time on two clocks: the event loop's, and one that keeps running during suspend."""
LONG_AGO: Final = (-math.inf, -math.inf)

_PAUSE_S_MIN: Final = 0.02
_PAUSE_S_MAX: Final = 0.5
_QUEUED_PAUSE_S: Final = 1.0
"""The polling interval of a waiter that watches its entry, in a short queue."""
_QUEUED_PAUSE_S_MAX: Final = SIGN_TTL_S_MIN / 2
_SHORT_QUEUE: Final = 8
"""In a longer queue, the polling interval grows with the number of waiters."""
PLACES_MAX: Final = 32
"""The most queue entries per client and lock.

This is well above the number of entries that a holder reads ahead, so the next waiter has its entry
before the handover is planned.
"""
_CALL_S_MIN: Final = 0.001
_CONFIRM_S_MIN: Final = 1.0
"""The minimum timeout for fencing a lock, even if it was acquired just before the deadline."""


class Waiter:
    """One attempt to acquire a lock, including the wait in its queue."""

    def __init__(
        self,
        client: LockClient,
        queue: LockQueue,
        owner: bytes,
        ttl_s: float,
        timeout_s: float,
        random: Random,
        now_s: Callable[[], Moment],
    ) -> None:
        """`owner` is the value of the lock's key while this waiter holds the lock."""
        self._client = client
        self._queue = queue
        self._owner = owner
        self._ttl_s = ttl_s
        self._timeout_s = timeout_s
        self._deadline_s = now_s()[0] + timeout_s
        self._random = random
        self._now_s = now_s
        self._pause_s = _PAUSE_S_MIN
        self._blocking = True
        self._is_held = False
        """Whether an attempt has found the lock unavailable."""
        self._revision = 0
        """The partition's revision at the last failed attempt, or soon after."""
        self._sign_version = 0
        """The version of the queue's marker key at the last failed attempt, or 0 if absent."""
        self._waiters = 1
        """An estimate of the queue's length: the marker renewals between the last two attempts."""
        self._news = LockNews(queue, self._give_up)
        self._interruption = asyncio.timeout(None)
        self._replaced: ClusterReplaced | None = None
        self._place = b""
        self._room: asyncio.Semaphore | None = None
        """Limits the client's entries for this lock. None until this waiter has a slot."""
        self._turn: list[Compare] | None = None
        """The conditions for taking the free lock in the next attempt, if this waiter is first.
        None if unknown: the attempt then takes the lock only if the queue is empty.
        """
        self.had_place = False
        """Whether this waiter joined the queue, which may have other waiters."""
        self.alive_s = LONG_AGO
        """A time just before the TTL of the acquired lock was last set."""
        self.ahead: Head | None = None
        """The next waiters, if known."""
        self.may_hold = False
        """Whether this waiter may hold the lock, or could still receive it before `leave`."""

    @property
    def _left_s(self) -> float:
        """The timeout for the next call."""
        return max(_CALL_S_MIN, self._deadline_s - self._now_s()[0])

    @property
    def _is_late(self) -> bool:
        return self._now_s()[0] >= self._deadline_s

    async def wait(self, *, blocking: bool) -> int:
        """Acquires the lock and returns its fencing token.

        Raises LockTimeout at the deadline or, unless `blocking`, as soon as it would have to queue.
        """
        self._blocking = blocking
        try:
            async with self._interruption:
                return await self._wait()
        except TimeoutError as interrupted:
            raise self._replaced or interrupted from None
        finally:
            self._news.close()
            if self._room is not None:
                self._room.release()

    async def leave(self) -> None:
        """Deletes the queue entry, and releases the lock if it was handed to this waiter."""
        if self._place:
            await self._client.delete(self._place)
        await self._queue.pass_on(self._owner, None)

    def _give_up(self, problem: ClusterReplaced) -> None:
        """Aborts `wait`, even during a call that would otherwise run until the deadline."""
        if self._replaced is None:
            self._replaced = problem
            self._interruption.reschedule(0)

    async def _wait(self) -> int:
        while True:
            try:
                token = await self._try() or await self._pause()
            except KVStoreError as problem:
                if self._is_held and self._is_late:
                    raise self._timeout() from problem
                raise
            if token and await self._confirm(token):
                return token
            if self._is_late:
                raise self._timeout()

    def _timeout(self) -> LockTimeout:
        return LockTimeout(
            f"lock {self._queue.name!r} was held by another for {self._timeout_s:g} s; not acquired"
        )

    async def _try(self) -> int:
        """Takes the lock if it is free and no waiter is ahead, and returns the token.

        Otherwise creates or renews this waiter's queue entry, and returns 0.
        """
        queue, name = self._queue, self._queue.name
        turn, self._turn = self._turn, None
        may_take = [Compare.absent(name), *(queue.is_empty() if turn is None else turn)]
        waits = [Get(name), *queue.get_sign()]
        queues = bool(self._place and (self._news.is_live or self._sign_version))
        if queues:
            waits += queue.keeping(self._place, self._ttl_s)
        receipts: list[Receipt] = []
        before, self.may_hold = self.may_hold, True
        self.had_place |= queues
        try:
            result = await self._client.transaction(
                may_take,
                [Put(name, self._owner, self._ttl_s)],
                waits,
                receipts=receipts,
                timeout_s=self._left_s,
            )
        except OutcomeUnknown:
            if self._is_late:
                raise
            return 0  # the next attempt reveals the outcome
        except KVStoreError:
            self.may_hold = before
            raise
        if result.succeeded:
            return cast("int", result.results[0])
        self._is_held, self.may_hold = True, self.had_place
        self._revision = receipts[-1].revision
        return await self._found(*cast("list[Record | None]", result.results[:2]))

    async def _found(self, lock: Record | None, sign: Record | None = None) -> int:
        """Decides what to do after an attempt to take the lock has failed.

        `lock` and `marker` are the lock's key and the queue's marker key, as the attempt read them.
        Returns the fencing token if this waiter holds the lock after all, or else 0.
        """
        before, self._sign_version = self._sign_version, 0 if sign is None else sign.version
        self._waiters = self._sign_version - before if before else 1
        if lock is None:
            await self._serve_first()
        elif lock.value == self._owner:
            # Taken by an attempt whose response was lost, or handed over just now.
            self.may_hold = True
            return lock.create_revision
        elif not lock.expiry_ms:  # a lock's key always has a TTL
            raise InvalidArgument(
                f"key {self._queue.name!r} holds a value that does not expire, so it is not a "
                "lock: use another name"
            )
        return 0

    async def _serve_first(self) -> None:
        """Hands the free lock to the first waiter, or prepares to take it if we are first."""
        head = await self._queue.head(self._left_s)
        if not head.places:
            self._turn = self._queue.is_empty(head.sign_revision)
        elif head.places[0].key == self._place:
            self._turn = []
        else:
            await self._queue.give_to_first(head, self._left_s)

    async def _pause(self) -> int:
        """Waits for a handover and returns its token, or 0 when the next attempt is due."""
        if self._turn is not None:
            return 0
        if self._is_held and not self._blocking:
            raise self._timeout()
        if self._is_held and self._room is None:
            await self._wait_for_room()
        if self._news.is_live:
            call = await self._news.wait(self._next_pause_s(_QUEUED_PAUSE_S))
            if call is None:
                return 0
            if not call.token:
                self._turn = []
            self.ahead = call.ahead
            return call.token
        pause_s = self._next_pause_s(self._pause_s)
        self._pause_s = min(2 * self._pause_s, _PAUSE_S_MAX)
        if not self._place:
            await asyncio.sleep(pause_s)
        else:
            core, place = self._client._core, self._queue.full(self._place)
            await self._news.start(core, place, self._revision, pause_s)
        return 0

    async def _wait_for_room(self) -> None:
        """Chooses the key of this waiter's queue entry, and waits until it may create the entry.

        A client keeps at most PLACES_MAX entries in the queue of one lock.
        """
        if self._queue.is_possible:
            self._place = self._queue.last_place(self._owner)
        rooms = self._client._core.lock_rooms
        room = rooms.setdefault(self._queue.key, asyncio.Semaphore(PLACES_MAX))
        try:
            async with asyncio.timeout(self._left_s):
                await room.acquire()
        except TimeoutError:
            raise self._timeout() from None
        self._room = room

    def _next_pause_s(self, usual_s: float) -> float:
        """Returns about `usual_s`, with jitter so that waiters do not poll together.

        The pause grows in a long queue, but stays short enough to keep the entry alive.
        """
        stretched_s = usual_s * max(1.0, self._waiters / _SHORT_QUEUE)
        pause_s = min(stretched_s, _QUEUED_PAUSE_S_MAX, self._ttl_s / 3)
        return min(self._random.uniform(0.5, 1.0) * pause_s, self._left_s)

    async def _confirm(self, token: int) -> bool:
        """Renews a newly acquired lock, and deletes this waiter's queue entry.

        The write carries the fencing `token`, so the partition rejects former holders from then on.
        Returns False if the lock is already lost.
        """
        name = self._queue.name
        renews: list[Operation] = [Touch(name, self._ttl_s)]
        if self.had_place:
            renews.append(Delete(self._place))
        holds = [Compare.value(name, "==", self._owner), Compare.create_revision(name, "==", token)]
        timeout_s = max(self._left_s, _CONFIRM_S_MIN)
        renew = partial(self._client.transaction, holds, renews, timeout_s=timeout_s)
        self.alive_s = self._now_s()
        try:
            return (await renew(fence=Fence(self._queue.key, token))).succeeded
        except Fenced:
            # An application has written with a higher token, which also fences out former holders.
            return (await renew()).succeeded
