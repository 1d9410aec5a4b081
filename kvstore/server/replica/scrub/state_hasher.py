"""Hashes the state of replicas page by page, for scrubs, which compare replicas with each other.

The rate is limited so that clients keep most of the node's capacity. Pages are small because
reading one blocks the event loop. The replicas take turns, so that the leader of a small group
does not time out while a large one is hashed. Requested scrubs go first, and run at the full rate.

The hash covers applied position, revision and all data, but not what legitimately differs: the
stored Raft configuration and the generation.
"""

from bisect import bisect_left
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

import xxhash

from kvstore.cluster.ids import GroupId, Index, Term
from kvstore.codec.peer.snapshot import encode_records
from kvstore.errors import CorruptionError
from kvstore.server.replica.disk.allowance import TickAllowance
from kvstore.server.storage.engine.engine import Engine, ViewPages
from kvstore.server.storage.engine.keys import (
    Keyspace,
    keyspace_end,
    keyspace_prefix,
    replica_end,
    replica_prefix,
)

PAGE_BYTES: Final = 64 << 10
_PAGE_KEYS_MAX: Final = 1024
_SINGLE_RECORDS: Final = 2
"""The number of single-record sections that precede a state's data."""


class StateHasher:
    """Hashes one replica's state as of the moment this object is created.

    The hash is XXH3 over the state's records in key order (codec/peer/snapshot.py). It excludes the
    number of the local copy (generation), which differs between replicas, and the configuration,
    which a replica stores only after a snapshot or a membership change.
    """

    def __init__(self, engine: Engine, group: GroupId, generation: int) -> None:
        prefix = replica_prefix(group, generation)
        view = engine.view(prefix, replica_end(group, generation))
        self._pages = ViewPages(view, prefix, _PAGE_KEYS_MAX)
        self._configuration_key = keyspace_prefix(group, generation, Keyspace.CONFIGURATION)
        self._fences_start = keyspace_prefix(group, generation, Keyspace.FENCES)
        self._fences_end = keyspace_end(group, generation, Keyspace.FENCES)
        self.lock_records = 0
        """The records of fencing tokens among those that were read."""
        self._digest = xxhash.xxh3_64()
        self.hash: int | None = None
        """None until the whole state is read."""

    def read(self, bytes_max: int) -> int:
        """Hashes the next page, and returns its size. Engine errors propagate."""
        page = self._pages.next(bytes_max)
        keys, values = page.keys, page.values
        if self._configuration_key in keys[:_SINGLE_RECORDS]:
            position = keys.index(self._configuration_key)
            del keys[position], values[position]
        first_fence = bisect_left(keys, self._fences_start)
        self.lock_records += bisect_left(keys, self._fences_end) - first_fence
        data = encode_records(len(self._pages.prefix), keys, values)
        self._digest.update(data)
        if self._pages.is_exhausted:
            self.hash = self._digest.intdigest()
            self.close()
        return len(data)

    def close(self) -> None:
        """Closes the engine snapshot that is being hashed."""
        self._pages.close()


@dataclass(slots=True)
class HashJob:
    """The progress of hashing one replica's state for one scrub."""

    group: GroupId
    term: Term
    index: Index
    at_full_pace: bool
    hasher: StateHasher
    spare_bytes: int
    """The spare disk space when the mark was applied."""
    turn: int = 0
    """The number of the last page that was hashed for this job, among the pages of all jobs."""
    problem: CorruptionError | None = None
    """Why the state cannot be read."""
    age_ticks: int = 0
    """Ticks since the mark was applied."""
    silent_ticks: int = 0
    """Ticks since the hash was finished."""
    is_acknowledged: bool = False
    """Whether the leader has acknowledged the hash."""

    @property
    def hash(self) -> int | None:
        """The hash; None until the whole state is read."""
        return self.hasher.hash


class ScrubThrottle:
    """Limits how many bytes scrubs (replica consistency checks) read per tick.

    A scrub starts slowly, and speeds up over time until it reaches the full rate. The
    reason is that a scrub must not take too long: it reads an engine snapshot, which keeps
    old engine files on disk, and the amount of data to read is unknown in advance.
    """

    def __init__(self, bytes_per_tick: int, full_bytes_per_tick: int, speedup_ticks: int) -> None:
        """Creates a throttle that lets a scrub read `bytes_per_tick` at first.

        The rate doubles every `speedup_ticks`, up to `full_bytes_per_tick`.
        """
        self._bytes_per_tick = bytes_per_tick
        self._full_bytes_per_tick = max(full_bytes_per_tick, bytes_per_tick)
        self._speedup_ticks = speedup_ticks
        # Negative after a page that exceeded the remaining credit.
        self._credit_bytes = 0
        self._turn = 0

    def tick(self, jobs: Iterable[HashJob], allowance: TickAllowance) -> list[HashJob]:
        """Hashes as many bytes as one tick allows, within the reading time of `allowance`.

        Returns those of `jobs` that are now complete, or only the one that found corruption.
        Other engine errors propagate.
        """
        left = [job for job in jobs if job.hash is None]
        requested = [job for job in left if job.at_full_pace]
        allowed = self._full_bytes_per_tick
        if left and not requested:
            # The full rate is reached long before 32 doublings.
            doublings = min(left[0].age_ticks // self._speedup_ticks, 32)
            allowed = min(allowed, self._bytes_per_tick << doublings)
        self._credit_bytes = min(0, self._credit_bytes) + allowed
        finished: list[HashJob] = []
        waiting = requested or left
        while waiting and self._credit_bytes > 0 and allowance.has_time():
            job = min(waiting, key=lambda each: each.turn)
            job.turn = self._turn = self._turn + 1
            try:
                self._credit_bytes -= job.hasher.read(PAGE_BYTES)
            except CorruptionError as problem:
                job.problem = problem
                return [job]
            if job.hash is not None:
                waiting.remove(job)
                finished.append(job)
        return finished
