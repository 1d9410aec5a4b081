"""Removes the counts of gateways that have died.

A lease has no TTL, because a TTL would also end while a living gateway cannot renew it: in an
outage, with read-only keys, or on a full disk. Instead, a gateway that finds a lease overdue tests
whether the cluster accepts writes, and ends the lease once that has been so for a while.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final
from weakref import WeakSet

from kvstore import KVStoreError, TransactionConflict, Unauthenticated
from kvstore.gateways.redis.subscribers.stored import StoredCounts

POLL_S: Final = 1.0
_OVERDUE_POLLS: Final = 7
"""A lease is overdue when so many polls have found it unchanged."""
_GRACE_POLLS: Final = 14
"""For so many further polls in a row, the cluster must accept writes."""
_REFUSED_S: Final = 5.0


class LeaseReaper:
    """Polls the leases of all owners, with any login of the gateway that may end them."""

    def __init__(self, logins: Callable[[], Iterable[StoredCounts]]) -> None:
        self._logins = logins
        self._revoked = WeakSet[StoredCounts]()
        self._ages: dict[tuple[bytes, bytes], int] = {}
        """By owner and value, how many polls have found each lease unchanged."""

    async def run_forever(self) -> None:
        """Polls until it is cancelled."""
        while True:
            await asyncio.sleep(POLL_S)
            usable = (x for x in self._logins() if x.may_write and x not in self._revoked)
            if (stored := next(usable, None)) is None:
                self._restart_grace()
                continue
            try:
                await self._poll(stored)
            except Unauthenticated:
                self._revoked.add(stored)
            except KVStoreError:
                self._restart_grace()
                await asyncio.sleep(_REFUSED_S)

    def _restart_grace(self) -> None:
        self._ages = {lease: min(age, _OVERDUE_POLLS) for lease, age in self._ages.items()}

    async def _poll(self, stored: StoredCounts) -> None:
        leases = await stored.leases()
        self._ages = {lease: self._ages.get(lease, -1) + 1 for lease in leases.items()}
        if max(self._ages.values(), default=0) < _OVERDUE_POLLS:
            return
        await stored.store.client.put(stored.prefix + b"probe", b"", ttl=_REFUSED_S)
        for lease, age in self._ages.items():
            if age >= _OVERDUE_POLLS + _GRACE_POLLS:
                with suppress(TransactionConflict):  # renewed, or another gateway was faster
                    await stored.remove(*lease)
