"""Bounds the gateway's memory by making requests wait for their turn."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from kvstore import ResourceExhausted
from kvstore.http import limits


class Quota:
    """A weighted semaphore that serves in order of arrival. `async with` takes one unit."""

    def __init__(self, size: int, what: str, timeout_s: float | None) -> None:
        """`what` names the limited work in the error that ends a wait of `timeout_s`."""
        self.used = 0
        self.waiting = 0
        self._size = size
        self._what = what
        self._timeout_s = timeout_s
        self._queue = asyncio.Lock()
        self._freed = asyncio.Event()

    async def __aenter__(self) -> None:
        await self.acquire(1)

    async def __aexit__(self, *_problem: object) -> None:
        self.release(1)

    def try_acquire(self, amount: int) -> bool:
        """Takes `amount` if that needs no waiting, and returns whether it did."""
        if self.waiting or not self._fits(amount):
            return False
        self.used += amount
        return True

    async def acquire(self, amount: int) -> None:
        """Takes `amount`. Raises ResourceExhausted after the timeout."""
        if self.try_acquire(amount):
            return
        self.waiting += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self._timeout_s), self._queue:
                    while not self._fits(amount):
                        self._freed.clear()
                        await self._freed.wait()
                    self.used += amount
                    return
        finally:
            self.waiting -= 1
        raise self.busy_error()

    def release(self, amount: int) -> None:
        """Gives `amount` back."""
        self.used -= amount
        self._freed.set()

    def busy_error(self) -> ResourceExhausted:
        """Returns the error for a request that does not get its turn."""
        return ResourceExhausted(f"too many {self._what} are in progress here: try again later")

    def _fits(self, amount: int) -> bool:
        return not self.used or self.used + amount <= self._size


class Capacity:
    """The quotas of one gateway. Reads and scans are counted, because their size is not known."""

    def __init__(self, timeout_s: float, connections_max: int) -> None:
        self.bodies = Quota(limits.BODIES_BYTES_MAX, "large transfers", timeout_s)
        self.reads = Quota(limits.READS_MAX, "reads", timeout_s)
        self.scans = Quota(limits.SCANS_MAX, "listings", timeout_s)
        self.large_loads = Quota(limits.LARGE_LOADS_MAX, "large watches", None)
        self.watches = Quota(connections_max // 2, "watches", 0)

    @property
    def is_contended(self) -> bool:
        """Whether a request waits for memory that a slow client may be holding."""
        return bool(self.bodies.waiting or self.large_loads.waiting)
