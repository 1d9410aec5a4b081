"""A client-side cache of reads, which a stream of changes from the cluster invalidates.

**Session reads.** The highest log index that a session has seen in a partition is called its
*seen index*. Once the change stream has reached the seen index, the cache returns the same data
as a replica that has applied the log exactly up to the seen index. Reads from the cache and reads
from replicas therefore form one consistent session.

A cache entry that was read at the seen index is fresh enough even before the stream reaches the
seen index. The exception is when the stream has not yet reached the session's own writes. One of
those writes may have prepared a transaction that has since committed, and the stream moves past a
prepare only when its transaction is resolved.

**Stale reads.** The cache serves a stale read if the stream has reached a state that was
current recently enough. The stream's progress alone cannot prove how recent a state is, because
the polled node may lag or may no longer be the leader. The response to a stale read from a
replica does prove it, because it states the age of its data. So from time to time, the client
sends one of a partition's stale reads to a replica instead of the cache.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final
from weakref import finalize, ref

from kvstore.client.cache.near_stream import InvalidationStream, NearPartition
from kvstore.client.consistency import Consistency, Level, Receipt, Stale
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.transport.fork import register_fork_handler
from kvstore.cluster.ids import PartitionId
from kvstore.codec.record import HEADER_BYTES, record_expiry_ms
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import checked_int

if TYPE_CHECKING:
    from moka_py import Moka

    from kvstore.client.dispatch.core import ClientCore

NEAR_CACHE_BYTES_MAX: Final = 1 << 40
STREAM_SILENCE_S_MAX: Final = 8.0
"""If the stream is silent on a partition for this long, its reads go to replicas. Nodes report
their progress at least every four seconds."""
ENTRY_COST_BYTES: Final = 600
"""The memory overhead of an entry, in addition to its key and value."""
HITS_IN_A_ROW_MAX: Final = 1024
"""After this many hits, a read yields to the event loop. Otherwise a program that only reads cached
keys would starve the change stream."""

_LINEARIZABLE: Final = Consistency.LINEARIZABLE
_SESSION: Final = Consistency.SESSION

CacheEntry = tuple[bytes | None, bytes, int, NearPartition]
"""A cached value (None for an absent key), its record header, the log index at which it was read,
and its partition.
"""


@dataclass(frozen=True, slots=True)
class NearCacheStatus:
    """The statistics and health of a client's near cache.

    `get`, `get_record`, `read`, `get_many` and `get_many_records` use the cache, except with
    `Seen`, and except a `get_many` with `receipts`. Reads bypass it after 8 s without an update
    from a partition, and if the cluster keeps no history of changes. The cache prefers frequently
    read keys (W-TinyLFU). The client receives a message without the value for each change of a key
    that it has read, and of some keys with similar names.
    """

    hits: int
    """The number of reads served from the cache."""
    misses: int
    """The number of session and stale reads that went to the cluster instead."""
    keys: int
    size_bytes: int
    """The estimated memory use of keys, values and overhead."""
    problem: str
    """Why the cache cannot serve reads at the moment; empty if it can."""


class NearCache:
    """Caches the results of reads, and serves session and stale reads from them.

    Clients made by `prefixed` or `with_codec` share their parent's cache.
    """

    def __init__(self, core: ClientCore, size_bytes: int) -> None:
        """Creates a cache that holds about `size_bytes`."""
        self.size_bytes = checked_int("near_cache_bytes", size_bytes, 1, NEAR_CACHE_BYTES_MAX)
        self._core = core
        self._clock_s = core.boot_time
        self._reset()
        register_fork_handler(self, NearCache._reset)  # the stream belongs to the parent

    def _reset(self) -> None:
        self._entries = _new_entries(self.size_bytes)
        self.stream = InvalidationStream(self._core, self._entries.remove)
        if self._core.has_sockets:
            finalize(self, _stop_abandoned, ref(self.stream), os.getpid()).atexit = False
        self.hits = 0
        self.misses = 0
        self.yield_at_hits = HITS_IN_A_ROW_MAX
        """The value of `hits` at which the caller should call `yield_to_loop`."""

    @property
    def status(self) -> NearCacheStatus:
        """The current statistics and health of the cache."""
        self._entries.run_pending_tasks()
        keys, size_bytes = self._entries.count(), self._entries.weighted_size()
        return NearCacheStatus(self.hits, self.misses, keys, size_bytes, self.stream.problem)

    def find(self, key: bytes, level: Level) -> CacheEntry | None:
        """Returns the entry of `key` if it is fresh enough for a read at `level`, or else None."""
        entry = self._entries.get(key)
        if entry is not None:
            _, _, read_at, partition = entry
            now_s = self._clock_s()
            if level == _SESSION:
                seen_index = partition.seen_indexes[partition.number]
                is_new_enough = seen_index <= partition.index or (
                    seen_index <= read_at
                    and partition.written_indexes[partition.number] <= partition.index
                )
            else:
                is_new_enough = (
                    isinstance(level, Stale)
                    and now_s - partition.fresh_as_of_s <= level.max_staleness_s
                )
            if is_new_enough and now_s - partition.last_update_s <= STREAM_SILENCE_S_MAX:
                self.hits += 1
                return entry
        return None

    def find_from_thread(self, key: bytes, level: Level) -> CacheEntry | None:
        """Returns a fresh enough entry, like `find`, but is safe off the event loop's thread."""
        updates = self.stream.update_count
        entry = self.find(key, level)
        # The entry may look fresh only because of an update that arrived during the lookup.
        return entry if updates == self.stream.update_count else None

    def find_with_receipt(self, key: bytes, level: Level) -> tuple[bytes | None, Receipt] | None:
        """Returns the cached record of `key` with a receipt, or None on a cache miss.

        A record that is too old for the consistency `level` counts as a miss. The receipt gives
        the partition's log index and revision as of which the record is valid.
        """
        entry = self.find(key, level)
        if entry is None:
            return None
        _, _, read_at, partition = entry
        if read_at > partition.index:
            return None  # the stream has not reached that state yet
        # Later reads of the session must not be older than this receipt.
        partition.raise_seen_index(PartitionId(partition.number), partition.index)
        seen = (partition.number, 0, partition.index_revision, partition.index)
        if isinstance(level, Stale):
            age_s = max(0.0, self._clock_s() - partition.fresh_as_of_s)
            return self.record(entry), Receipt("", *seen, Consistency.STALE, age_s)
        return self.record(entry), Receipt("", *seen, Consistency.SESSION)

    async def records(self, keys: Iterable[bytes], level: Level) -> dict[bytes, bytes | None]:
        """Returns the stored records of the `keys` whose entries are fresh enough for `level`."""
        entries = {key: self.find(key, level) for key in keys}
        if self.hits >= self.yield_at_hits:
            await self.yield_to_loop()
        return {key: self.record(entry) for key, entry in entries.items() if entry is not None}

    @staticmethod
    def record(entry: CacheEntry) -> bytes | None:
        """Rebuilds the encoded record of a cache entry. Returns None if the key was absent."""
        value, head = entry[:2]
        return None if value is None else head + value

    async def yield_to_loop(self) -> None:
        """Yields to the other tasks on the event loop."""
        self.yield_at_hits = self.hits + HITS_IN_A_ROW_MAX
        await asyncio.sleep(0)

    async def read(
        self, key: bytes, pending: Awaitable[tuple[bytes | None, Receipt]]
    ) -> tuple[bytes | None, Receipt]:
        """Awaits the result of a read that has just been sent, caches it and returns it."""
        began_s = self._clock_s()
        result = await pending
        if (dispatcher := self._core.dispatcher) is not None:
            self.store(dispatcher, key, result, began_s)
        return result

    def store(
        self,
        dispatcher: Dispatcher,
        key: bytes,
        result: tuple[bytes | None, Receipt],
        began_s: float,
    ) -> None:
        """Caches the result of a read that began at `began_s`, unless it may be outdated."""
        record, receipt = result
        self.misses += receipt.level != _LINEARIZABLE
        if not self.stream.ensure_watched(dispatcher, key):
            return
        partition = self.stream.partitions[receipt.partition]
        if receipt.index > partition.index:
            # Only the stream knows up to which index the changes are complete: the state that was
            # read may lack the writes of a cross-partition transaction.
            self.stream.request_progress()
        if receipt.level != _SESSION:
            # A linearizable read has no age: it sees every write acknowledged before it.
            partition.record_freshness(receipt.index, began_s - (receipt.age_s or 0.0))
        if self.stream.has_changed(key, partition, receipt.revision):
            return
        if record is None:
            self._entries.set(key, (None, b"", receipt.index, partition))
        elif not record_expiry_ms(record):
            # Keys with a TTL are not cached: they vanish on expiry, before the stream says so.
            head, value = record[:HEADER_BYTES], record[HEADER_BYTES:]
            self._entries.set(key, (value, head, receipt.index, partition))

    async def close(self) -> None:
        """Closes the change stream, after which the cache serves no reads."""
        await self.stream.close()


def _stop_abandoned(weak: ref[InvalidationStream], pid: int) -> None:
    """Stops the stream of a garbage-collected cache, whose task would keep the client alive."""
    stream = weak()
    if stream is not None and pid == os.getpid():
        stream.stop_from_any_thread()


def _new_entries(size_bytes: int) -> Moka[bytes, CacheEntry]:
    try:
        from moka_py import Moka  # noqa: PLC0415 - only for clients with a cache
    except ImportError as problem:
        raise InvalidArgument(
            "near_cache_bytes needs the package moka-py, which is not installed here"
        ) from problem
    return Moka(size_bytes, weigher=_cost_bytes)


def _cost_bytes(key: bytes, entry: CacheEntry) -> int:
    return ENTRY_COST_BYTES + len(key) + len(entry[0] or b"")
