"""An in-memory transactional store, with optional planted bugs."""

import asyncio
from collections.abc import Awaitable, Callable
from enum import Enum
from random import Random
from types import SimpleNamespace
from typing import Any

from kvstore.cluster import levels
from kvstore.errors import DeadlineExceeded, OutcomeUnknown
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation
from kvstore.proof.workloads.session import OperationJournal, RecordedResult
from tests.support.virtual_time import clock_ns

Change = Callable[[bytes | None], bytes]


class StoreBug(Enum):
    """The bug that is planted in the store."""

    NOTHING = "nothing"
    READS_UNCHECKED = "transactions commit though what they read has changed"
    ONLY_WRITES_CHECKED = "so they do where they did not write what they read"
    HALVES = "others see one write of a transaction before the next"
    OVERTAKEN_APPLIED = "a try that was overtaken writes all the same"
    WRITES_LOST = "now and then, an acknowledged transaction is not applied"
    OLD_READS = "now and then, a transaction reads the last value but one"


class ListJournal(OperationJournal):
    """Collects completed operations in a history."""

    def __init__(self) -> None:
        super().__init__(clock_ns)
        self.history = History()

    def begin(self, operation: Operation, ttl_s: float | None) -> None:
        """See Journal."""

    def end(self, operation: Operation, result: RecordedResult, error: str | None) -> None:
        """See Journal."""
        self.history.add(operation)


class MemoryClient:
    """The part of AsyncClient that workloads use. Clients with the same `store` share data."""

    def __init__(self, store: dict[bytes, list[bytes]], random: Random, mistake: StoreBug) -> None:
        """`store` has all values of each key, oldest first."""
        self.store = store
        self.random = random
        self.mistake = mistake

    async def run[T](
        self, function: Callable[[Any], Awaitable[T]], *, timeout_s: float | None = None
    ) -> T:
        """Retries `function` until it commits without a conflict."""
        while True:
            txn = MemoryTransaction(self)
            try:
                result = await function(txn)
            except Exception:
                if txn.is_conflict_free():
                    raise
                continue  # Inconsistent reads may have caused the error.
            await self.pause()
            is_first = txn.is_conflict_free()
            if is_first or self.mistake is StoreBug.OVERTAKEN_APPLIED:
                await txn.apply()
            if is_first:
                await self.pause()
                if self.random.random() < 0.05:
                    raise OutcomeUnknown("no answer")
                return result
            if self.random.random() < 0.05:
                raise DeadlineExceeded("others were faster")

    async def cluster_map(self) -> SimpleNamespace:
        """Returns a map of the newest feature level."""
        return SimpleNamespace(level=levels.LEVEL)

    async def get(self, key: bytes) -> bytes | None:
        """The last value."""
        await self.pause()
        found = self.last(key)
        await self.pause()
        return found

    async def put(self, key: bytes, value: bytes) -> None:
        """Writes one key."""
        await self._change(key, lambda _before: value)

    async def append(self, key: bytes, suffix: bytes) -> None:
        """Appends to one key."""
        await self._change(key, lambda before: (before or b"") + suffix)

    async def _change(self, key: bytes, change: Change) -> None:
        await self.pause()
        self.change(key, change)
        await self.pause()

    def last(self, key: bytes) -> bytes | None:
        """The value now."""
        values = self.store.get(key)
        return values[-1] if values else None

    def change(self, key: bytes, change: Change) -> None:
        """Changes one key."""
        self.store.setdefault(key, []).append(change(self.last(key)))

    async def pause(self) -> None:
        """Sleeps for a random time, so that other clients can run."""
        await asyncio.sleep(self.random.random())


class MemoryTransaction:
    """One attempt of a transaction."""

    def __init__(self, client: MemoryClient) -> None:
        self._client = client
        self._found: dict[bytes, tuple[int, bytes | None]] = {}
        """For each key read: its number of versions, and the value that was read."""
        self._changes: list[tuple[bytes, Change]] = []

    async def get(self, key: bytes) -> bytes | None:
        """The value at the first read, with the transaction's own changes."""
        await self._client.pause()
        if key not in self._found:
            values = self._client.store.get(key, [])
            is_old = (
                self._client.mistake is StoreBug.OLD_READS and self._client.random.random() < 0.1
            )
            found = values[:-1] if is_old else values
            self._found[key] = (len(values), found[-1] if found else None)
        value = self._found[key][1]
        for changed, change in self._changes:
            if changed == key:
                value = change(value)
        return value

    def put(self, key: bytes, value: bytes) -> None:
        """Buffers a put until the commit."""
        self._changes.append((key, lambda _before: value))

    def append(self, key: bytes, suffix: bytes) -> None:
        """Buffers an append until the commit."""
        self._changes.append((key, lambda before: (before or b"") + suffix))

    def increment(self, key: bytes, by: int = 1) -> None:
        """Buffers an increment until the commit."""
        self._changes.append((key, lambda before: b"%d" % (int(before or 0) + by)))

    def is_conflict_free(self) -> bool:
        """Whether no other transaction has changed a key that this one read."""
        mistake = self._client.mistake
        if mistake is StoreBug.READS_UNCHECKED:
            return True
        written = {key for key, _change in self._changes}
        return all(
            len(self._client.store.get(key, ())) == count
            for key, (count, _value) in self._found.items()
            if mistake is not StoreBug.ONLY_WRITES_CHECKED or key in written
        )

    async def apply(self) -> None:
        """Applies the buffered changes."""
        client = self._client
        if client.mistake is StoreBug.WRITES_LOST and client.random.random() < 0.05:
            return
        for key, change in self._changes:
            client.change(key, change)
            if client.mistake is StoreBug.HALVES:
                await client.pause()
