"""How a lock is waited for.

A caller that finds a lock held takes a place in its queue (lock_queue.py), and follows that place
by the change stream, which tells when the lock was given to it. Programs of release 0.1.0 tell
nobody when they release a lock, and neither do holders that die. So waiters also try now and then.
Any waiter that finds the lock free passes it to the first, so in a long queue each can try less
often.

Places have to be renewed, so only the first few waiters of one client have one. The others wait in
the client at no cost. A place sorts by its waiter's first try, so they keep their turn.

Where the cluster keeps no changes nobody has a place, and waiters only try again and again.

A waiter that has got the lock renews it at once with its fence. From then on the lock's partition
refuses the writes of all former holders.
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
    from kvstore.client.async_client import AsyncClient

Moment = tuple[float, float]
"""By the clock of the event loop, and by one that goes on while the machine sleeps."""
LONG_AGO: Final = (-math.inf, -math.inf)

_PAUSE_S_MIN: Final = 0.02
_PAUSE_S_MAX: Final = 0.5
_QUEUED_PAUSE_S: Final = 1.0
"""Between two tries of a waiter that will be told, in a short queue."""
_QUEUED_PAUSE_S_MAX: Final = SIGN_TTL_S_MIN / 2
_SHORT_QUEUE: Final = 8
"""In a queue of more waiters, the pauses grow with their number."""
PLACES_MAX: Final = 32
"""Of one client for one lock. It is well above the number of places that a holder looks ahead, so
that the next waiter has taken its place before its turn is planned."""
_CALL_S_MIN: Final = 0.001
_CONFIRM_S_MIN: Final = 1.0
"""A lock that came at the last moment still gets this much time to be fenced."""


class Waiter:
    """Waits for one lock, for one holder."""

    def __init__(
        self,
        client: AsyncClient,
        queue: LockQueue,
        owner: bytes,
        ttl_s: float,
        timeout_s: float,
        random: Random,
        now_s: Callable[[], Moment],
    ) -> None:
        """`owner` is the value that the lock's key has while this holder has it."""
        self._client = client
        self._queue = queue
        self._owner = owner
        self._ttl_s = ttl_s
        self._timeout_s = timeout_s
        self._deadline_s = now_s()[0] + timeout_s
        self._random = random
        self._now_s = now_s
        self._pause_s = _PAUSE_S_MIN
        self._is_held = False
        """The lock was not free for this waiter when it last tried."""
        self._revision = 0
        """The partition's revision then, or soon after."""
        self._sign_version = 0
        """The version of the queue's sign then; 0: there was none."""
        self._waiters = 1
        """An estimate: how often places were renewed between this waiter's last two tries."""
        self._news = LockNews(queue, self._give_up)
        self._interruption = asyncio.timeout(None)
        self._replaced: ClusterReplaced | None = None
        self._place = b""
        self._room: asyncio.Semaphore | None = None
        """Counts the client's places for this lock; None: this waiter is not counted yet."""
        self._turn: list[Compare] | None = None
        """What must hold for the next try to take the free lock, if nobody is ahead of this waiter.
        None: that is not known, so it takes the lock only if nobody waits."""
        self.had_place = False
        """Whether it waited in the queue, where others may be."""
        self.alive_s = LONG_AGO
        """The lock that `wait` gave has got its lifetime after that."""
        self.ahead: Head | None = None
        """Who comes next, if that is known."""
        self.may_hold = False
        """It may have the lock, or get it as long as it does not leave."""

    @property
    def _left_s(self) -> float:
        """How long the next call may take."""
        return max(_CALL_S_MIN, self._deadline_s - self._now_s()[0])

    @property
    def _is_late(self) -> bool:
        return self._now_s()[0] >= self._deadline_s

    async def wait(self) -> int:
        """Returns the token when it has the lock; raises LockTimeout where that takes too long."""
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
        """Gives up the place, and the lock if it was given to it."""
        if self._place:
            await self._client.delete(self._place)
        await self._queue.pass_on(self._owner, None)

    def _give_up(self, problem: ClusterReplaced) -> None:
        """Ends `wait`, even during a call that would go on until the deadline."""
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
        """Takes the lock if it is free and nobody is ahead, and returns the token. Otherwise it
        takes or renews its place, and returns 0."""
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
            return 0  # the next try will tell
        except KVStoreError:
            self.may_hold = before
            raise
        if result.succeeded:
            return cast("int", result.results[0])
        self._is_held, self.may_hold = True, self.had_place
        self._revision = receipts[-1].revision
        return await self._found(*cast("list[Record | None]", result.results[:2]))

    async def _found(self, lock: Record | None, sign: Record | None = None) -> int:
        """Acts on what a failed try has read. Returns the token if the lock is this waiter's."""
        before, self._sign_version = self._sign_version, 0 if sign is None else sign.version
        self._waiters = self._sign_version - before if before else 1
        if lock is None:
            await self._serve_first()
        elif lock.value == self._owner:
            # Got by a try whose answer was lost, or given to it just now.
            self.may_hold = True
            return lock.create_revision
        elif not lock.expiry_ms:  # a lock's has a lifetime
            raise InvalidArgument(
                f"key {self._queue.name!r} holds a value that does not expire, and no lock: lock "
                "another name"
            )
        return 0

    async def _serve_first(self) -> None:
        """The lock is free, but others may be ahead: gives it to the first in the queue."""
        head = await self._queue.head(self._left_s)
        if not head.places:
            self._turn = self._queue.is_empty(head.sign_revision)
        elif head.places[0].key == self._place:
            self._turn = []
        else:
            await self._queue.give_to_first(head, self._left_s)

    async def _pause(self) -> int:
        """Returns the token when it was given the lock, or 0 when it is time to try."""
        if self._turn is not None:
            return 0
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
        """Chooses the place, and waits until the client has room for it."""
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
        """About `usual_s`: longer in a long queue, but short enough to keep the place alive, and
        with jitter, so that waiters do not try together."""
        stretched_s = usual_s * max(1.0, self._waiters / _SHORT_QUEUE)
        pause_s = min(stretched_s, _QUEUED_PAUSE_S_MAX, self._ttl_s / 3)
        return min(self._random.uniform(0.5, 1.0) * pause_s, self._left_s)

    async def _confirm(self, token: int) -> bool:
        """Renews the lock with its fence, and leaves the queue. False: the lock is lost already."""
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
            # A program has written with a larger token of its own, which fences former holders too.
            return (await renew()).succeeded
