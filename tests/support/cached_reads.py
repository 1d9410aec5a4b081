"""A workload of concurrent clients with near caches, and a checker for each read.

Each key has one writer, whose values count up. Each write names the revision that it replaces, so
the order of a key's values and the revision of each are known.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass, field
from random import Random
from time import monotonic
from typing import NamedTuple

from kvstore import AsyncClient, KVStoreError, Stale
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash

KEYS_EACH = 12
WRITE_EVERY_S = 0.3
"""The mean interval between the writes of one client."""
LINEARIZABLE = 0.001
"""The fraction of reads that are linearizable."""
LEVELS = ("session", "session", "session", Stale(1.0), Stale(5.0))
PAUSE_S = 0.01
"""The pause between bursts of reads. Without it, millions of reads would separate two writes."""
CACHE_BYTES = 1 << 20


class Observation(NamedTuple):
    """A value that a client read or wrote."""

    began_s: float
    key: bytes
    number: int
    """The value's sequence number, starting at 1. Zero means that the key did not exist."""
    level: str | Stale
    """The consistency level of a read, or an empty string for a write."""


@dataclass
class KeyHistory:
    """The write history of a key."""

    partition: int
    revisions: list[int] = field(default_factory=lambda: [0])
    """The revision of each value, indexed by the value's number."""
    fresh_as_of_s: list[float] = field(default_factory=lambda: [0.0])
    """When the writer learned that each value was written."""


class CachedReads:
    """Runs cached reads and writes on a few keys, and records them for `violations` to check."""

    def __init__(
        self, endpoints: str, partitions: int, clients: int, reads: int, at_once: int
    ) -> None:
        """Plans at least `reads` reads. Each client pauses after every `at_once` reads."""
        self._endpoints = endpoints
        self._left = reads
        self._at_once = at_once
        self._seen: list[list[Observation]] = [[] for _ in range(clients)]
        self.hits = 0
        self.keys = {
            name: KeyHistory(partition_of_hash(key_hash(name), partitions))
            for client in range(clients)
            for name in _names(client)
        }

    async def run(self) -> None:
        """Runs all clients until the reads are done."""
        async with asyncio.TaskGroup() as group:
            for number in range(len(self._seen)):
                group.create_task(self._work(number))

    async def _work(self, number: int) -> None:
        random, seen = Random(number), self._seen[number]
        own, names = _names(number), list(self.keys)
        async with AsyncClient(
            self._endpoints, timeout_s=30, near_cache_bytes=CACHE_BYTES
        ) as client:
            write_at_s = 0.0
            while self._left > 0:
                if monotonic() > write_at_s:
                    await self._write(client, random.choice(own), seen)
                    write_at_s = monotonic() + random.expovariate(1 / WRITE_EVERY_S)
                for _ in range(self._at_once):
                    level = random.choice(LEVELS)
                    if random.random() < LINEARIZABLE:
                        level = "linearizable"
                    key, began_s = random.choice(names), monotonic()
                    value = await client.get(key, consistency=level)
                    seen.append(Observation(began_s, key, int(value or 0), level))
                self._left -= self._at_once
                await asyncio.sleep(PAUSE_S)
            status = client.near_cache_status()
            assert status is not None
            self.hits += status.hits

    async def _write(self, client: AsyncClient, name: bytes, seen: list[Observation]) -> None:
        key = self.keys[name]
        number = len(key.revisions)
        try:
            revision = await client.put(name, str(number), if_revision=key.revisions[-1])
        except KVStoreError:  # this attempt or an earlier one may have been applied
            record = await client.get_record(name)
            if record is None or int(record.value) < number:
                return
            revision = record.mod_revision
        key.revisions.append(revision)
        key.fresh_as_of_s.append(monotonic())
        seen.append(Observation(0.0, name, number, ""))

    # --- the judge

    def violations(self) -> Iterator[str]:
        """Yields a message for each read that was staler than its consistency level allows."""
        for client, all_seen in enumerate(self._seen):
            seen_revisions: dict[int, int] = {}
            for seen in all_seen:
                key = self.keys[seen.key]
                newest = seen_revisions.get(key.partition, 0)
                if seen.number == len(key.revisions):
                    continue  # its writer does not know yet that it was written
                if seen.level and seen.number < self._oldest_allowed(key, seen, newest):
                    yield f"client {client} had seen revision {newest}: {seen}"
                seen_revisions[key.partition] = max(newest, key.revisions[seen.number])

    @property
    def reads(self) -> int:
        """The total over all clients."""
        return sum(bool(seen.level) for all_seen in self._seen for seen in all_seen)

    @property
    def writes(self) -> int:
        """The total over all clients."""
        return sum(len(key.revisions) - 1 for key in self.keys.values())

    def _oldest_allowed(self, key: KeyHistory, seen: Observation, newest: int) -> int:
        """Returns the number of the oldest value that the read may return."""
        if seen.level == "session":
            return bisect_right(key.revisions, newest) - 1
        age_s = seen.level.max_staleness_s if isinstance(seen.level, Stale) else 0.0
        return bisect_right(key.fresh_as_of_s, seen.began_s - age_s) - 1


def _names(client: int) -> list[bytes]:
    return [b"cached/%d/%d" % (client, number) for number in range(KEYS_EACH)]
