"""The key counts of INFO, at a cost that is bounded however often tools ask.

The cluster keeps no counts, so they take scans. Small databases are scanned for each request.
Otherwise the last counts are reused until they are many times as old as they took to make.
"""

import asyncio
import random
from collections.abc import Coroutine
from contextlib import aclosing, suppress
from typing import Any, Final, NamedTuple

from kvstore import KVStoreError, PermissionDenied, Record
from kvstore.gateways.redis.core.store import UserStore

SMALL_KEYS_MAX: Final = 1000
_SMALL_BYTES_MAX: Final = 4 << 20
_WAIT_S: Final = 2.0
"""How long a request waits for new counts, if the last ones were ready that soon."""
_PAUSE_FACTOR: Final = 20
"""Work on large databases pauses this many times as long as it runs."""
_PAUSE_S_MIN: Final = 1.0
_SCAN_SLICE_S: Final = 0.02
_TTL_SAMPLES: Final = 8
_TTLS_OVERDUE_S_MAX: Final = 600.0
"""The TTL counts of large databases are dropped if no request renews them for this long."""


class TtlCount(NamedTuple):
    """How many keys of a database have a TTL."""

    keys: int
    average_ms: int
    """The average remaining TTL in a random sample of these keys, as in Redis."""


class DatabaseCount(NamedTuple):
    """The keys of a database."""

    keys: int
    ttls: TtlCount | None
    """None for a large database whose records have not been scanned."""


class _Tally:
    """Counts the records of a scan, and samples the keys that have a TTL."""

    def __init__(self) -> None:
        self.keys = self.size = self._expiring = 0
        self._sample: list[bytes] = []

    def add(self, key: bytes, record: Record) -> None:
        self.keys += 1
        self.size += len(record.value)
        if record.expiry_ms:
            self._expiring += 1
            if len(self._sample) < _TTL_SAMPLES:
                self._sample.append(key)
            elif (index := random.randrange(self._expiring)) < _TTL_SAMPLES:
                self._sample[index] = key

    async def ttls(self, store: UserStore) -> TtlCount:
        left_s = [each for key in self._sample if (each := await store.client.ttl(key))]
        return TtlCount(self._expiring, round(1000 * sum(left_s) / max(len(left_s), 1)))


class _PacedTask:
    """Background work that runs once at a time, and not before `due_s`."""

    def __init__(self) -> None:
        self.task: asyncio.Task[None] | None = None
        self.began_s = self.due_s = 0.0

    @property
    def may_start(self) -> bool:
        is_due = asyncio.get_running_loop().time() >= self.due_s
        return is_due and (self.task is None or self.task.done())

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        self.began_s = asyncio.get_running_loop().time()
        self.task = asyncio.create_task(work)

    def pause(self, factor: float) -> None:
        """Delays the next start by `factor` times the duration of this run."""
        now_s = asyncio.get_running_loop().time()
        self.due_s = now_s + max(factor * (now_s - self.began_s), _PAUSE_S_MIN)


class KeyCounts:
    """Counts the keys in the databases that one user may read."""

    def __init__(self, store: UserStore) -> None:
        self._store = store
        self._clock = asyncio.get_running_loop().time
        self._counts: dict[int, DatabaseCount] = {}
        self._is_quick = True
        self._counting = _PacedTask()
        self._large_ttls: dict[int, TtlCount] = {}
        self._scanning = _PacedTask()

    async def get(self, *, scans_large: bool) -> dict[int, DatabaseCount]:
        """Returns the latest counts of the databases that have keys, and renews them if due.

        With `scans_large`, the TTLs of large databases are counted too, for later requests. That
        reads all their values, slowly.
        """
        counting = self._counting
        if counting.may_start:
            counting.start(self._count())
        wait_s = counting.began_s + _WAIT_S - self._clock()
        if counting.task is not None and self._is_quick and wait_s > 0:
            await asyncio.wait([counting.task], timeout=wait_s)
        large = [database for database, each in self._counts.items() if each.ttls is None]
        if self._scanning.may_start:
            if self._clock() > self._scanning.due_s + _TTLS_OVERDUE_S_MAX:
                self._large_ttls.clear()
            if large and scans_large:
                self._scanning.start(self._scan_large(large))
        return {
            database: DatabaseCount(keys, ttls or self._large_ttls.get(database))
            for database, (keys, ttls) in sorted(self._counts.items())
        }

    async def aclose(self) -> None:
        """Stops counting."""
        tasks = [each.task for each in (self._counting, self._scanning) if each.task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _count(self) -> None:
        counts = {}
        try:
            for database in await self._used_databases():
                with suppress(PermissionDenied):
                    counts[database] = await self._count_database(database)
        except KVStoreError:
            self._is_quick = False
            self._counting.pause(1)
            return
        self._counts = {database: each for database, each in counts.items() if each.keys}
        large = [database for database, each in counts.items() if each.ttls is None]
        self._large_ttls = {
            each: self._large_ttls[each] for each in self._large_ttls.keys() & large
        }
        self._is_quick = self._clock() - self._counting.began_s < _WAIT_S
        if large:
            self._counting.pause(_PAUSE_FACTOR)

    async def _used_databases(self) -> list[int]:
        """Returns the databases that may have keys, with one lookup for each that has."""
        layout, client = self._store.layout, self._store.client
        ranges = sorted((*layout.key_range(database), database) for database in layout.databases)
        rights, used = self._store.rights, list[int]()
        if not rights.reads.has_range(ranges[0][0], ranges[-1][1]):
            return sorted(each[2] for each in ranges if rights.reads.has_range(*each[:2]))
        while ranges:
            try:
                scan = client.scan_keys(start=ranges[0][0], end=ranges[-1][1], limit=1)
                found = [key async for key in scan]
            except PermissionDenied:
                return list(layout.databases)
            if not found:
                break
            ranges = [each for each in ranges if found[0] < each[1]]
            if found[0] >= ranges[0][0]:
                used.append(ranges.pop(0)[2])
        return used

    async def _count_database(self, database: int) -> DatabaseCount:
        client, (start, end) = self._store.client, self._store.layout.key_range(database)
        tally = _Tally()
        scan = client.scan_records(start=start, end=end, limit=SMALL_KEYS_MAX + 1)
        async with aclosing(scan):
            async for key, record in scan:
                tally.add(key, record)
                if tally.keys > SMALL_KEYS_MAX or tally.size > _SMALL_BYTES_MAX:
                    return DatabaseCount(await client.count(start=start, end=end), None)
        return DatabaseCount(tally.keys, await tally.ttls(self._store))

    async def _scan_large(self, databases: list[int]) -> None:
        with suppress(KVStoreError):
            for database in databases:
                self._large_ttls[database] = await self._scan_slowly(database)
        self._scanning.pause(1)

    async def _scan_slowly(self, database: int) -> TtlCount:
        start, end = self._store.layout.key_range(database)
        tally, resumed_s = _Tally(), self._clock()
        async with aclosing(self._store.client.scan_records(start=start, end=end)) as scan:
            async for key, record in scan:
                tally.add(key, record)
                if (worked_s := self._clock() - resumed_s) > _SCAN_SLICE_S:
                    await asyncio.sleep(_PAUSE_FACTOR * min(worked_s, _PAUSE_S_MIN))
                    resumed_s = self._clock()
        return await tally.ttls(self._store)
