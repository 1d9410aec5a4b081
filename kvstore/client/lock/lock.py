"""Locks: a key that exists while somebody holds it.

The key holds the owner's random value and has a lifetime that a task renews at a third of it. Who
wants the lock puts the key if it is absent, or waits until the holder does that for it
(lock_wait.py). The revision of that put is the holder's *token*, which is larger for each later
holder. Time alone makes no lock safe: a holder that was paused learns too late that its time was
over. So what it writes carries the token (`fence`), and a partition that has seen a later one
refuses the write. The lock's own partition sees each token before `acquire` returns.
"""

from __future__ import annotations

import asyncio
import contextlib
from asyncio import AbstractEventLoop, Task
from collections.abc import Awaitable, Callable
from functools import partial
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Final, Self

from kvstore.client.lock.lock_queue import Head, LockQueue
from kvstore.client.lock.lock_wait import Moment, Waiter
from kvstore.client.transport.fork import tell_in_child
from kvstore.codec.change import Fence
from kvstore.errors import ClientClosed, ConditionFailed, InvalidArgument, KVStoreError, LockLost
from kvstore.operations.arguments import TIMEOUT_S_MAX, Ttl, as_bytes, checked_ttl_ms
from kvstore.system.boot_time import boot_time

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient

LOCK_TTL_S: Final = 10.0
"""Where none is asked for."""
_OWNER_BYTES: Final = 16
_TTL_MS_MIN: Final = 100
"""It is renewed at a third of this, which takes some calls' time."""
_RELEASE_S_MAX: Final = 2.0
"""How long a release is tried: the lock ends by itself soon after."""
_CALL_S_MIN: Final = 0.001


class Lock:
    """A lock by name; made by `AsyncClient.lock`, for one holder at a time.

    ```python
    async with kv.lock("{jobs}nightly", ttl=10) as lock:
        for job in jobs:
            lock.check()
            await kv.put(f"{{jobs}}{job}", "done", fence=lock.fence)
    ```

    Where the lock cannot be kept alive `is_lost` becomes true and `check` raises: by the holder's
    own clock, which goes on while its machine is suspended, so before anybody else holds it if all
    clocks go at one pace.

    A write with `fence` is safe whatever clocks do, and however long a holder sleeps. The lock's
    own partition refuses it as soon as a later holder has acquired the lock, so give the lock and
    its data the same hash tag. Any other partition refuses it only after a later holder has written
    to that partition with its own fence.

    Leaving the block releases the lock, also when the task is cancelled; where the cluster cannot
    be reached then, the lock ends with its `ttl`. In the child of a fork it is not held: it stays
    the parent's.

    Those who wait get the lock in their order. One that dies while it waits holds up the others for
    its `ttl` at most, as a holder does. While somebody waits there are more keys, which begin with
    the name of the lock and "/queue/".
    """

    name: bytes
    """The key."""
    _loop: AbstractEventLoop

    def __init__(
        self,
        client: AsyncClient,
        name: bytes | str,
        ttl: Ttl,
        timeout_s: float,
        random: Random,
        boot_time: Callable[[], float] = boot_time,
        prefix: bytes = b"",
    ) -> None:
        """`prefix` is that of the client."""
        self.name = as_bytes("name", name)
        ttl_ms = checked_ttl_ms(ttl)
        if ttl_ms is None:
            raise InvalidArgument("ttl is None; a lock needs one, to end when its holder is gone")
        if ttl_ms < _TTL_MS_MIN:
            raise InvalidArgument(f"ttl is {ttl}; a lock needs {_TTL_MS_MIN} ms at least")
        self._client = client
        self._queue = LockQueue(client, prefix, self.name)
        self._ttl_s = ttl_ms / 1000
        self._timeout_s = timeout_s
        self._random = random
        self._boot_time = boot_time
        self._owner = b""
        self._token: int | None = None
        self._ahead: Task[Head | None] | None = None
        """Finds out who is next, where others may wait: so that takes no time on release."""
        self._renewed_s = (0.0, 0.0)
        """Since when the key has its lifetime, by the clocks of `_now_s`."""
        self._lost: str | None = None
        self._keeper: Task[None] | None = None
        self._is_inherited = False
        """The parent had it when this process was forked."""
        tell_in_child(self, Lock._on_fork)

    def _on_fork(self) -> None:
        self._is_inherited = self._token is not None
        self._random = SystemRandom()
        self._owner, self._token, self._keeper = b"", None, None

    def __repr__(self) -> str:
        state = "not held" if self._token is None else f"held with token {self._token}"
        return f"<Lock {self.name!r}, {'lost' if self.is_lost else state}>"

    @property
    def token(self) -> int:
        """Of this holder: larger than that of every earlier one. LockLost where it is not held."""
        if self._token is None:
            whose = " by this process, but by the one that it was forked from"
            raise LockLost(f"lock {self.name!r} is not held{whose * self._is_inherited}")
        return self._token

    @property
    def fence(self) -> Fence:
        """Pass it to writes. The lock's partition refuses them once a later holder has acquired the
        lock; other partitions, once a later holder has written there with its fence."""
        return Fence(self._queue.key, self.token)

    @property
    def is_lost(self) -> bool:
        """Whether it was held, and others may hold it by now."""
        if self._token is None:
            return False
        return self._lost is not None or self._age_s >= self._ttl_s

    @property
    def _age_s(self) -> float:
        """How much of its lifetime may be over."""
        return max(now - then for now, then in zip(self._now_s(), self._renewed_s, strict=True))

    def _now_s(self) -> Moment:
        """By two clocks. The loop's is there for those who run it in a time of their own."""
        return self._loop.time(), self._boot_time()

    def check(self) -> None:
        """Raises LockLost unless the lock is held."""
        token = self.token
        if self.is_lost:
            why = self._lost or "it was not renewed in time"
            raise LockLost(f"lock {self.name!r}, token {token}, is held no more: {why}")

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.release()

    async def acquire(self) -> None:
        """Waits until the lock is held; raises LockTimeout where another has it for too long."""
        if self._token is not None or self._owner:
            raise RuntimeError(f"{self!r} is in use; make another Lock for another holder")
        self._loop = asyncio.get_running_loop()
        self._owner = self._random.randbytes(_OWNER_BYTES)
        self._lost, self._is_inherited = None, False
        waiter = Waiter(
            self._client,
            self._queue,
            self._owner,
            self._ttl_s,
            self._timeout_s,
            self._random,
            self._now_s,
        )
        try:
            token = await waiter.wait()
        except BaseException:
            self._owner = b""
            if waiter.may_hold:
                await self._finish(waiter.leave)
            raise
        self._token, self._renewed_s = token, waiter.alive_s
        self._keeper = self._loop.create_task(self._keep())
        self._ahead = None
        if waiter.had_place:
            self._ahead = self._loop.create_task(self._look_ahead(waiter.ahead))

    async def _renew(self, timeout_s: float) -> bool:
        """False: the key is not this holder's any more."""
        now_s = self._now_s()
        try:
            is_there = await self._client.touch(
                self.name, self._ttl_s, if_value=self._owner, timeout_s=timeout_s
            )
        except ConditionFailed:
            return False
        if is_there:
            self._renewed_s = now_s
        return is_there

    async def _keep(self) -> None:
        """Renews the lock at a third of its lifetime, and more often when that fails."""
        third_s = min(self._ttl_s / 3, TIMEOUT_S_MAX)
        pause_s = max(0.0, third_s - self._age_s)
        while True:
            await asyncio.sleep(pause_s)
            try:
                if not await self._renew(max(_CALL_S_MIN, third_s)):
                    self._lost = "its key has expired, or was changed by others"
                    return
                pause_s = third_s
            except KVStoreError as problem:
                if self.is_lost or isinstance(problem, ClientClosed):
                    self._lost = f"it could not be renewed in time: {problem}"
                    return
                pause_s = third_s / 10

    async def release(self) -> None:
        """Lets others have the lock; does nothing where it is not held. Raises no KVStoreError."""
        owner, self._owner = self._owner, b""
        if self._token is None:
            return
        keeper, self._keeper = self._keeper, None
        if keeper is not None:
            keeper.cancel()
        self._token = None
        await self._finish(partial(self._pass_on, owner))

    async def _look_ahead(self, known: Head | None) -> Head | None:
        if known is not None:
            return known
        with contextlib.suppress(KVStoreError):
            return await self._queue.head()
        return None

    async def _pass_on(self, owner: bytes) -> None:
        ahead, self._ahead = self._ahead, None
        await self._queue.pass_on(owner, Head() if ahead is None else await ahead)

    async def _finish(self, last_word: Callable[[], Awaitable[None]]) -> None:
        """Says `last_word` even when cancelled, and then is cancelled; a second time leaves it."""
        task = asyncio.get_running_loop().create_task(_tried(last_word))
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError:
            if not task.done():
                await asyncio.wait((task,))
            raise


async def _tried(last_word: Callable[[], Awaitable[None]]) -> None:
    with contextlib.suppress(KVStoreError, TimeoutError):
        async with asyncio.timeout(_RELEASE_S_MAX):
            await last_word()
