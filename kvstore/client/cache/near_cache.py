"""What a client has read, kept near it, and kept right by the change stream.

A session has seen each partition up to an index, its *floor*. Once the stream has come that far,
what is cached is what a replica would answer that has applied the log up to the floor, and no
further. So reads from here and from replicas make one session.

An entry that was read at the floor is new enough even before the stream has come that far, unless
the stream is behind the session's writes. One of those may have prepared a transaction that has
committed since, and the stream passes a prepare only when its transaction is resolved.

A stale read may be answered from here, too, if the stream has come as far as the partition was a
short time ago. No progress of the stream says so: whoever told it may lag behind, or may not lead
any more. But each stale read that a replica answers does, because its receipt has an age. So of all
stale reads of a partition, one goes to a replica from time to time.
"""

from __future__ import annotations

import asyncio
from asyncio import Future
from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from kvstore.client.cache.near_stream import NearPartition, NearStream
from kvstore.client.consistency import Consistency, Level, Receipt, Stale
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.cluster.ids import PartitionId
from kvstore.codec.record import HEADER_BYTES, record_expiry_ms
from kvstore.errors import InvalidArgument
from kvstore.operations.arguments import checked_whole

if TYPE_CHECKING:
    from moka_py import Moka

    from kvstore.client.dispatch.core import Core

NEAR_CACHE_BYTES_MAX: Final = 1 << 40
SILENT_S: Final = 8.0
"""A partition of which the stream has not told anything for so long is read from replicas. Nodes
tell at least every four seconds how far they are."""
ENTRY_COST_BYTES: Final = 600
"""What an entry takes beside its key and value."""
HITS_IN_A_ROW_MAX: Final = 1024
"""Then the event loop has its turn. A program that only reads from here would never wait, and keep
the stream from coming in."""

_LINEARIZABLE: Final = Consistency.LINEARIZABLE
_SESSION: Final = Consistency.SESSION

Entry = tuple[bytes | None, bytes, int, NearPartition]
"""The value of a key, or None if it does not exist, what stands before it in its record, the index
as of which it was read, and its partition."""


@dataclass(frozen=True, slots=True)
class NearCacheStatus:
    """How a near cache does."""

    hits: int
    """Reads that it answered."""
    misses: int
    """Reads that it might have answered, and the cluster did."""
    keys: int
    size_bytes: int
    """An estimate, of keys, values and what holds them."""
    problem: str
    """Why it answers nothing now; empty: it does."""


class NearCache:
    """See the module. One serves all views of a client."""

    def __init__(self, core: Core, size_bytes: int) -> None:
        """It holds about `size_bytes`."""
        self.size_bytes = checked_whole("near_cache_bytes", size_bytes, 1, NEAR_CACHE_BYTES_MAX)
        self._core = core
        self._clock_s = core.boot_time
        self._entries = _new_entries(self.size_bytes)
        self.stream = NearStream(core, self._entries.remove)
        self.hits = 0
        self.misses = 0
        self.pause_at = HITS_IN_A_ROW_MAX
        """When there are so many hits, it is time to `pause`."""

    @property
    def status(self) -> NearCacheStatus:
        """How it does."""
        self._entries.run_pending_tasks()
        keys, size_bytes = self._entries.count(), self._entries.weighted_size()
        return NearCacheStatus(self.hits, self.misses, keys, size_bytes, self.stream.problem)

    def find(self, key: bytes, level: Level) -> Entry | None:
        """The entry of `key`, if a read at `level` may be answered with it now."""
        entry = self._entries.get(key)
        if entry is not None:
            _, _, read_at, partition = entry
            now_s = self._clock_s()
            if level == _SESSION:
                floor = partition.floors[partition.number]
                is_new_enough = floor <= partition.index or (
                    floor <= read_at and partition.write_floors[partition.number] <= partition.index
                )
            else:
                is_new_enough = (
                    isinstance(level, Stale) and now_s - partition.known_s <= level.max_staleness_s
                )
            if is_new_enough and now_s - partition.heard_s <= SILENT_S:
                self.hits += 1
                return entry
        return None

    def find_from_thread(self, key: bytes, level: Level) -> Entry | None:
        """As `find`, for other threads than that of the event loop."""
        turn = self.stream.turns
        entry = self.find(key, level)
        # Changes that came in meanwhile may be why the entry looks new enough.
        return entry if turn == self.stream.turns else None

    def answer(self, key: bytes, level: Level) -> tuple[bytes | None, Receipt] | None:
        """The stored record and a receipt, if a read at `level` may be answered with them now."""
        entry = self.find(key, level)
        if entry is None:
            return None
        _, _, read_at, partition = entry
        if read_at > partition.index:
            return None  # the stream has not told of that state
        # Nothing that the session reads later may come from before this receipt.
        partition.note_index(PartitionId(partition.number), partition.index)
        seen = (partition.number, 0, partition.index_revision, partition.index)
        if isinstance(level, Stale):
            age_s = max(0.0, self._clock_s() - partition.known_s)
            return self.record(entry), Receipt("", *seen, Consistency.STALE, age_s)
        return self.record(entry), Receipt("", *seen, Consistency.SESSION)

    def records(self, keys: Iterable[bytes], level: Level) -> dict[bytes, bytes | None]:
        """The stored records of those of `keys` that it may answer, as `find` does."""
        entries = {key: self.find(key, level) for key in keys}
        return {key: self.record(entry) for key, entry in entries.items() if entry is not None}

    @staticmethod
    def record(entry: Entry) -> bytes | None:
        """The stored record of which `entry` was made."""
        value, head = entry[:2]
        return None if value is None else head + value

    async def pause(self) -> None:
        """Lets others on the event loop have their turn."""
        self.pause_at = self.hits + HITS_IN_A_ROW_MAX
        await asyncio.sleep(0)

    async def read(
        self, dispatcher: Dispatcher, key: bytes, asked: Future[tuple[bytes | None, Receipt]]
    ) -> tuple[bytes | None, Receipt]:
        """Waits for the answer to a read that was just begun, and keeps it."""
        began_s = self._clock_s()
        answer = await asked
        self.keep(dispatcher, key, answer, began_s)
        return answer

    def keep(
        self,
        dispatcher: Dispatcher,
        key: bytes,
        answer: tuple[bytes | None, Receipt],
        began_s: float,
    ) -> None:
        """Takes the answer to a read that began at `began_s`, if it is still true."""
        record, receipt = answer
        self.misses += receipt.level != _LINEARIZABLE
        if not self.stream.follows(dispatcher, key):
            return
        partition = self.stream.partitions[receipt.partition]
        if receipt.index > partition.index:
            # Only the stream knows how far all is told: what a transaction over several partitions
            # has written may be missing in the state that was read.
            self.stream.hurry()
        if receipt.level != _SESSION:
            # A linearizable read has no age: it sees what was acknowledged before it.
            partition.know(receipt.index, began_s - (receipt.age_s or 0.0))
        if self.stream.has_changed(key, partition, receipt.revision):
            return
        if record is None:
            self._entries.set(key, (None, b"", receipt.index, partition))
        elif not record_expiry_ms(record):
            # A key that expires is hidden when its time is over, and the stream tells it later.
            head, value = record[:HEADER_BYTES], record[HEADER_BYTES:]
            self._entries.set(key, (value, head, receipt.index, partition))

    def anew(self) -> NearCache:
        """Another one like it, for the child of a fork: this one follows the parent's stream."""
        return NearCache(self._core, self.size_bytes)

    async def close(self) -> None:
        """Answers nothing more."""
        await self.stream.close()


def _new_entries(size_bytes: int) -> Moka[bytes, Entry]:
    try:
        from moka_py import Moka  # noqa: PLC0415 - only for clients with a cache
    except ImportError as problem:
        raise InvalidArgument(
            "near_cache_bytes needs the package moka-py, which is not installed here"
        ) from problem
    return Moka(size_bytes, weigher=_cost_bytes)


def _cost_bytes(key: bytes, entry: Entry) -> int:
    return ENTRY_COST_BYTES + len(key) + len(entry[0] or b"")
