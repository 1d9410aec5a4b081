"""Lists the held locks, by reads alone.

Locks lie among ordinary keys, and only their values reveal them. So the listing scans the sizes of
the records, and fetches only the values that are small enough and expire. A lock shares its
partition with its queue, so each partition is searched separately.

A program in another language may hold a lock with a value that lacks the mark (codec/locks.py).
Only a queue proves that such a key is a lock.
"""

from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import batched
from operator import attrgetter
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import ScanSection, TtlReads
from kvstore.client.lock.holder import HOLDER_BYTES_MAX, holder_in
from kvstore.client.lock.lock_queue import lock_and_owner_of
from kvstore.client.lock.parts import LockPart, lock_part
from kvstore.client.lock_records import QUEUE_INFIX
from kvstore.client.outcomes import gather_all
from kvstore.client.scan.range_ops import (
    COUNTED_AT_ONCE,
    COUNTED_KEYS_MAX,
    CountProgress,
    all_or_first_error,
    no_progress,
)
from kvstore.client.scan.ranges import ScanRange, parse_range
from kvstore.client.scan.scan_part import LivePageSource
from kvstore.client.values import record_of
from kvstore.cluster.ids import PartitionId
from kvstore.codec.locks import OWNER_BYTES
from kvstore.codec.record import Record
from kvstore.codec.scan import Page, Scan, unpack_sizes

_PAGE_BYTES: Final = 4 << 20
"""How much a node reads for one page."""
_READS_AT_ONCE: Final = 256
"""For each partition."""

type _Waiters = dict[bytes, set[bytes]]
"""The owner ids in the queue of each lock, by the lock's full key."""


@dataclass(frozen=True, slots=True)
class HeldLock:
    """A lock that somebody holds, as `locks` lists it."""

    name: bytes
    holder: bytes | None
    """What `Lock.holder` returns. None if the lock was handed to a waiter that has a name, and has
    yet to confirm it."""
    token: int
    """The holder's fencing token."""
    ttl_s: float
    """When the lock expires unless it is renewed. 0 if it has passed on while it was read."""
    waiters: int
    """The length of its queue. A waiter that has died counts until its `ttl` has passed. Waiters
    that only poll do not count: the gRPC recipe, and those beyond the first 32 of one client."""


async def list_locks(
    core: ClientCore,
    key_range: ScanRange,
    hidden: int,
    progress: CountProgress,
    timeout_s: float | None,
) -> list[HeldLock]:
    """Implements `locks` for the range of a prefix. Names omit their first `hidden` bytes."""
    dispatcher, _ = await core.begin(timeout_s)
    search = _Search(dispatcher, core.checked_timeout_s(timeout_s), progress)
    partitions = iter(key_range.partitions(dispatcher.partitions))
    found: list[HeldLock] = []

    async def search_some() -> None:
        for partition in partitions:
            waiters = await search.find(PartitionId(partition), key_range)
            # The range may begin within the keys of a queue, and so lack its lock.
            names = [name for name in waiters if name.startswith(key_range.start)]
            for some in batched(names, _READS_AT_ONCE, strict=False):
                found.extend(await search.describe(some, waiters))

    await all_or_first_error(search_some() for _ in range(COUNTED_AT_ONCE))
    found.sort(key=attrgetter("name"))
    return [replace(each, name=each.name[hidden:]) for each in found]


async def held_lock(core: ClientCore, key: bytes, timeout_s: float | None) -> HeldLock | None:
    """Returns the lock with the full `key`, or None if the key is no held lock."""
    dispatcher, deadline_s = await core.begin(timeout_s)
    stored = await dispatcher.read(key, deadline_s)
    if stored is None or not record_of(key, stored).expiry_ms:
        return None
    search = _Search(dispatcher, core.checked_timeout_s(timeout_s), no_progress)
    queue = parse_range(key, QUEUE_INFIX, None, None)
    waiters = await search.find(dispatcher.partition_of(key), queue)
    return next(iter(await search.describe([key], waiters)), None)


class _Search:
    """The reads of one listing. Each page and each batch of reads has the whole timeout."""

    def __init__(self, dispatcher: Dispatcher, timeout_s: float, progress: CountProgress) -> None:
        self._dispatcher = dispatcher
        self._pages = LivePageSource(timeout_s, ScanSection, 0, None)
        self._progress = progress
        self._examined = 0

    async def find(self, partition: PartitionId, key_range: ScanRange) -> _Waiters:
        """Returns the locks that have their own key or a waiter in this part of `key_range`."""
        waiters: _Waiters = {}
        async for page in self._pages_of(partition, key_range):
            for keys in batched(_possible_parts(page), _READS_AT_ONCE, strict=False):
                for key, record in zip(keys, await self._records(keys), strict=True):
                    part = None if record is None else lock_part(key, record.value)
                    if part is LockPart.LOCK:
                        waiters.setdefault(key, set())
                    elif part is LockPart.ENTRY:
                        name, owner = lock_and_owner_of(key)
                        waiters.setdefault(name, set()).add(owner)
        return waiters

    async def describe(self, keys: Sequence[bytes], waiters: _Waiters) -> list[HeldLock]:
        """Reads `keys` with their TTLs, and returns those that are held locks."""
        records, ttls = await gather_all((self._records(keys), self._ttls(keys)))
        return [
            _described(key, record, ttl, waiters.get(key, set()))
            for key, record, ttl in zip(keys, records, ttls, strict=True)
            if record is not None and record.expiry_ms
            if waiters.get(key) or lock_part(key, record.value) is LockPart.LOCK
        ]

    async def _pages_of(self, partition: PartitionId, key_range: ScanRange) -> AsyncIterator[Page]:
        query = Scan(key_range.start, key_range.end, COUNTED_KEYS_MAX, _PAGE_BYTES, sizes=True)
        while True:
            page = await self._pages.page(self._dispatcher, partition, query, self._deadline_s())
            self._examined += len(page.keys)
            self._progress(self._examined)
            yield page
            if not (page.more and page.keys):
                return
            query = replace(query, start=page.keys[-1] + b"\0")

    async def _records(self, keys: Sequence[bytes]) -> list[Record | None]:
        deadline_s = self._deadline_s()
        return _decoded(keys, await gather_all(self._dispatcher.read(k, deadline_s) for k in keys))

    async def _ttls(self, keys: Sequence[bytes]) -> list[Record | None]:
        """Returns records without values, whose expiry is the TTL that remains."""
        dispatcher, deadline_s = self._dispatcher, self._deadline_s()
        answers = await gather_all(
            dispatcher.query(TtlReads, dispatcher.partition_of(key), key, deadline_s)
            for key in keys
        )
        return _decoded(keys, [stored for stored, _receipt in answers])

    def _deadline_s(self) -> float:
        return self._dispatcher.loop.time() + self._pages.timeout_s


def _possible_parts(page: Page) -> Iterator[bytes]:
    """Yields the keys of a page of sizes that may be locks, or belong to their queues."""
    for key, size, has_ttl in zip(page.keys, *unpack_sizes(page.records), strict=True):
        is_small = size <= OWNER_BYTES + HOLDER_BYTES_MAX
        if has_ttl and is_small and (size >= OWNER_BYTES or QUEUE_INFIX in key):
            yield key


def _decoded(keys: Sequence[bytes], stored: Sequence[bytes | None]) -> list[Record | None]:
    pairs = zip(keys, stored, strict=True)
    return [None if each is None else record_of(key, each) for key, each in pairs]


def _described(key: bytes, record: Record, ttl: Record | None, owners: set[bytes]) -> HeldLock:
    token = record.create_revision
    ttl_ms = ttl.expiry_ms if ttl is not None and ttl.create_revision == token else 0
    # A new holder may have its entry until it confirms the lock.
    waiters = len(owners - {record.value[:OWNER_BYTES]})
    return HeldLock(key, holder_in(record.value), token, ttl_ms / 1000, waiters)
