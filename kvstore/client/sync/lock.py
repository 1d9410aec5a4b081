"""The blocking form of a lock."""

import asyncio
from collections.abc import AsyncGenerator, Coroutine, Generator
from contextlib import suppress
from typing import Any, Self

from kvstore.client.lock.lock import Lock
from kvstore.client.lock.renewals import is_interrupted
from kvstore.client.sync.background import BackgroundLoop, may_hide_success
from kvstore.client.usage import current_caller
from kvstore.errors import KVStoreError


class ThreadedLock:
    """A named lock with one holder at a time: the blocking form of Lock. Made by `Client.lock`.

    ```python
    with kv.lock("{jobs}nightly", ttl=10) as lock:
        kv.put("{jobs}report", "done", fence=lock.fence)
    ```

    The client's background thread renews the lock, whatever the holder's thread is doing.
    """

    name: bytes
    """The key of the lock."""

    def __init__(self, lock: Lock, background: BackgroundLoop, owner: object = None) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self.name = lock.name
        self._lock = lock
        self._background = background

    def __repr__(self) -> str:
        return repr(self._lock).replace("Lock", "SyncLock", 1)

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, *_error: object) -> None:
        self._release_if_interrupted(self._lock._release(is_patient=not is_interrupted()))

    def acquire(self, *, blocking: bool = True) -> bool:
        """Waits until the lock is acquired, and returns True. Raises LockTimeout at the timeout.

        With `blocking=False`, the call tries once, and returns False if the lock is taken.
        """
        job = self._lock._acquire_for(current_caller(), blocking=blocking)
        return self._release_if_interrupted(job)

    def release(self) -> None:
        """Releases the lock. Does nothing if the lock is not held.

        An `acquire` of this object that is still waiting leaves the queue, and raises LockTimeout.
        """
        if not self._lock._has_refused_caller():
            job = self._lock._release_or_end_wait(is_patient=not is_interrupted())
            self._release_if_interrupted(job)

    def watch_holder(self) -> Generator[bytes | None]:
        """Yields who holds the lock now, as `holder` returns it, and then each change of that."""
        return _Holders(self._lock.watch_holder(), self._background, self._owner)

    def _release_if_interrupted[T](self, job: Coroutine[Any, Any, T]) -> T:
        """Runs `job`, and releases the lock if Ctrl-C or a time limit interrupts the wait.

        Otherwise the client would keep renewing the lock forever.
        """
        try:
            return self._background.run(job, self._lock._timeout_s)
        except BaseException as problem:
            if may_hide_success(problem):
                with suppress(KVStoreError):
                    self._background.run(self._release_after_cancel())
            raise

    async def _release_after_cancel(self) -> None:
        await asyncio.sleep(0)  # the interrupted job is cancelled in this turn of the event loop
        await self._lock._release()


class _Holders(Generator[bytes | None]):
    """The blocking form of `Lock.watch_holder`. Any thread may close it."""

    def __init__(
        self, source: AsyncGenerator[bytes | None], background: BackgroundLoop, owner: object
    ) -> None:
        self._source = source
        self._background = background
        self._holders = _holders_of(source, background, background.process, owner)
        self._process = background.process

    def send(self, value: None) -> bytes | None:
        return self._holders.send(value)

    def throw(self, *error: Any) -> bytes | None:
        return self._holders.throw(*error)

    def close(self) -> None:
        if self._background.process is self._process:
            self._background.clean_up(self._source.aclose())
        with suppress(ValueError):  # the generator runs in another thread, and is about to end
            self._holders.close()


def _holders_of[T](
    source: AsyncGenerator[T], background: BackgroundLoop, process: object, _owner: object
) -> Generator[T]:
    """Yields the items of `source`. Keeps `_owner`, the Client, from garbage collection."""

    async def step() -> list[T]:
        async for item in source:
            return [item]
        return []

    try:
        while background.process is process:
            if not (items := background.run(step())):
                return
            yield items[0]
        raise RuntimeError("this loop belongs to the parent of this forked process")
    finally:
        if background.process is process:
            background.clean_up(source.aclose())
