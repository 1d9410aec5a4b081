"""Stores what a command would like other gateways to find, such as a cursor or a script.

The command works without the write. So it is not refused, and hardly delayed, if the user may not
write, or the cluster is read-only or short of space.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from kvstore import AsyncClient, DiskFull, KVStoreError
from kvstore.client import gateway_hooks

WAIT_S: Final = 0.5
_PENDING_MAX: Final = 256


class OptionalWrites:
    """One user's writes that may fail."""

    def __init__(self, client: AsyncClient, may_write: Callable[[bytes], bool]) -> None:
        self._client = client
        self._may_write = may_write
        self._pending: set[asyncio.Task[bool]] = set()
        self._overdue: set[asyncio.Task[bool]] = set()

    async def put(
        self, key: bytes, value: bytes, ttl_s: float | None = None, **conditions: Any
    ) -> bool:
        """Starts a put, and returns whether it has succeeded within a short time.

        Does not wait while an earlier put is overdue. `conditions` are those of the client's `put`.
        """
        if not self._may_write(key) or (len(self._pending) >= _PENDING_MAX and self._overdue):
            return False
        task = asyncio.create_task(self._put(key, value, ttl_s, conditions))
        self._pending.add(task)
        task.add_done_callback(self._forget)
        if not self._overdue:
            await asyncio.wait([task], timeout=WAIT_S)
        if not task.done():
            self._overdue.add(task)
        return task.done() and not task.cancelled() and task.result()

    async def require_space(self, key: bytes) -> None:
        """Raises DiskFull if the partition of `key` refuses even a write that changes nothing.

        Such a partition cannot begin a history either, which a watch takes for an outage.
        """
        try:
            if self._may_write(key):
                await gateway_hooks.end_given_up_writes(self._client, key)
        except DiskFull:
            raise
        except KVStoreError:
            pass

    async def aclose(self) -> None:
        """Cancels the puts that are still under way."""
        for task in self._pending:
            task.cancel()
        await asyncio.gather(*self._pending, return_exceptions=True)

    async def _put(
        self, key: bytes, value: bytes, ttl_s: float | None, conditions: dict[str, Any]
    ) -> bool:
        with suppress(KVStoreError):
            await self._client.put(key, value, ttl=ttl_s, **conditions)
            return True
        return False

    def _forget(self, task: asyncio.Task[bool]) -> None:
        self._pending.discard(task)
        self._overdue.discard(task)
