"""Bounds the gateway's memory by making requests wait for their turn.

A reader is never dropped for a request that waits. TCP hides the progress of a slow reader for
seconds, so a short timeout would make slow watchers evict each other forever. A silent upload is
still dropped early, because each byte that arrives is visible.

A large response that lacks memory is dropped and read again. Its size is unknown before the read,
and small reads must not wait for slow downloads.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from kvstore import ResourceExhausted
from kvstore.gateways.http import limits
from kvstore.gateways.http.backlog import Backlogs

_SPARES: Final = 32
_SPARE_AFTER_S: Final = 0.1


class Quota:
    """A weighted semaphore that serves in order of arrival. `async with` takes one unit."""

    def __init__(self, size: int, what: str, timeout_s: float) -> None:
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

    async def acquire(self, amount: int, timeout_s: float | None = None) -> None:
        """Takes `amount`. Raises ResourceExhausted after `timeout_s`, or the quota's timeout."""
        if self.try_acquire(amount):
            return
        self.waiting += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout_s or self._timeout_s), self._queue:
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


class ReadQuota:
    """Limits the number of reads or scans, whose sizes are not known in advance.

    Requests for an unavailable partition may use up the shared turns, so partitions have a spare.
    """

    def __init__(self, size: int, what: str, timeout_s: float) -> None:
        self._shared = Quota(size, what, timeout_s)
        self._spares = [Quota(1, what, timeout_s) for _ in range(_SPARES)]
        self._succeeded = 0

    @asynccontextmanager
    async def turn(self, partition: int | None, *, is_patient: bool = False) -> AsyncIterator[None]:
        """Holds a turn to read from `partition`, or from all partitions if it is None.

        With `is_patient`, waits beyond the timeout for as long as the reads of others succeed.
        """
        while True:
            succeeded = self._succeeded
            try:
                quota = await self._acquire(partition)
                break
            except ResourceExhausted:
                if not is_patient or succeeded == self._succeeded:
                    raise
        try:
            yield
            self._succeeded += 1
        finally:
            quota.release(1)

    async def _acquire(self, partition: int | None) -> Quota:
        quota = self._shared
        try:
            await quota.acquire(1, None if partition is None else _SPARE_AFTER_S)
        except ResourceExhausted:
            if partition is None:
                raise
            quota = self._spares[partition % _SPARES]
            await quota.acquire(1)
        return quota


class Capacity:
    """The quotas of one gateway."""

    def __init__(self, timeout_s: float, connections_max: int) -> None:
        self._medium_bodies = Quota(limits.MEDIUM_BODIES_BYTES_MAX, "transfers", timeout_s)
        self._large_bodies = Quota(limits.LARGE_BODIES_BYTES_MAX, "large transfers", timeout_s)
        self.set_aside = Quota(limits.SET_ASIDE_BYTES_MAX, "slow transfers", 0)
        self.files = Quota(limits.FILES_BYTES_MAX, "downloads from files", 0)
        self.file_bytes_min = 4 * limits.FILES_BYTES_MAX // connections_max
        """Downloads from files hold no memory. They must not take all connections instead."""
        self.reads = ReadQuota(limits.READS_MAX, "reads", timeout_s)
        self.scans = ReadQuota(limits.SCANS_MAX, "listings", timeout_s)
        self.search_s = 2 * timeout_s
        """How long a listing looks for keys that match. An outage ends it sooner, with an error."""
        self.watch_scans = ReadQuota(limits.SCANS_MAX - 1, "starts of watches", timeout_s)
        """Watches queue here before they take one of `scans`, so that listings can pass them."""
        self.loads = Quota(limits.LOADS_MAX, "loads of watches", timeout_s)
        self.large_loads = Quota(limits.LARGE_LOADS_MAX, "large loads of watches", timeout_s)
        self.watches = Quota(connections_max // 2, "watches", 0)
        self.backlogs = Backlogs(limits.UNSENT_CHANGES_BYTES_MAX)

    def bodies(self, size: int) -> Quota:
        """Returns the quota for a body of `size` bytes. Slow large bodies delay no smaller ones."""
        return self._medium_bodies if size <= limits.MEDIUM_BYTES else self._large_bodies

    @property
    def is_contended(self) -> bool:
        """Whether the gateway needs memory that a stalled upload may be holding."""
        return bool(self._medium_bodies.waiting or self._large_bodies.waiting)
