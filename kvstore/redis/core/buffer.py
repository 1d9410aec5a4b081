"""The reads and writes of one attempt at a transaction, by stored key.

Many commands may share the transaction. So the buffer keeps only the last write of each key, and
can undo the writes of a command that fails.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from enum import Enum
from typing import Final, NamedTuple

from kvstore import (
    AsyncClient,
    AsyncTransaction,
    ConditionFailed,
    DeadlineExceeded,
    Record,
    TransactionConflict,
)
from kvstore.redis.core.layout import pack_value, unpack_value
from kvstore.redis.core.store import UserStore, ttl_s
from kvstore.redis.tree.pages import PageBuffer

MESSAGE_TTL_S: Final = 10
"""The TTL of a channel's key. It can be short, since subscribers use the change stream."""


class KeepTtl(Enum):
    """The type of `KEEP_TTL`."""

    KEEP_TTL = None


KEEP_TTL: Final = KeepTtl.KEEP_TTL
TtlMs = int | KeepTtl | None
"""A TTL in milliseconds, None for no TTL, or `KEEP_TTL` to keep the key's current TTL."""


class BufferedWrite(NamedTuple):
    """The value and TTL that a key will have after the commit. A value of None deletes the key."""

    value: bytes | None
    ttl_ms: TtlMs


Savepoint = tuple[int, int, int]
"""A state to which the buffer can return: its numbers of writes, messages and page edits."""


class TransactionBuffer:
    """Buffers the reads and writes of the Redis commands that share one kvstore transaction.

    Reads go through the transaction `kv_txn`, and writes are held back until `flush`.
    """

    def __init__(self, store: UserStore, kv_txn: AsyncTransaction) -> None:
        self.store = store
        self.kv_txn = kv_txn
        self.now_ms = time.time_ns() // 1_000_000
        self.writes: dict[bytes, BufferedWrite] = {}
        self.pages = PageBuffer(store.client, store.page_cache, store.value_bytes_max)
        self.messages: list[tuple[bytes, bytes]] = []
        """The stored keys of channels, each with a message to publish."""
        self._fetched: dict[bytes, Record | None] = {}
        self._stored_ttls_ms: dict[bytes, int | None] = {}
        self._undo: list[tuple[bytes, BufferedWrite | None]] = []
        self._linearizable_reads: list[bytes] = []
        """The key that `fetch_linearizable` has read, if any."""

    @property
    def needs_commit(self) -> bool:
        """Whether there is anything to write, or a read that only a commit can confirm.

        Even a single read in a kvstore transaction may be outdated, because the leader serves it
        without confirming its leadership.
        """
        has_unconfirmed_reads = len(self._fetched) > len(self._linearizable_reads)
        return bool(self.writes or self.messages or self._stored_ttls_ms or has_unconfirmed_reads)

    async def fetch_linearizable(self, key: bytes) -> None:
        """Reads `key` linearizably, as the transaction's first read.

        If no other read or write follows, the transaction then needs no commit.
        """
        self._fetched[key] = await self.store.client.get_record(key)
        self._linearizable_reads = [key]

    async def find_changed_key(self) -> bytes | None:
        """Returns a key that has changed since it was read, or None."""
        return (
            await self._recheck_linearizable_reads(self.store.client) or await self.kv_txn.changed()
        )

    async def _recheck_linearizable_reads(
        self, reader: AsyncClient | AsyncTransaction
    ) -> bytes | None:
        """Rereads the key that `fetch_linearizable` read, and returns it if it has changed."""
        for key in self._linearizable_reads:
            if _revision((await reader.get_many_records([key])).get(key)) != self.revision(key):
                return key
        return None

    async def fetch(self, keys: Iterable[bytes]) -> None:
        """Reads the `keys` that are not buffered yet, in one round trip."""
        missing = [key for key in keys if key not in self._fetched and key not in self.writes]
        if missing:
            found = await self.kv_txn.get_many_records(missing)
            for key in missing:
                self._fetched[key] = found.get(key)

    def revision(self, key: bytes) -> int:
        """Returns the revision at which `key` was fetched, or 0 if the key was absent."""
        return _revision(self._fetched[key])

    async def read(self, key: bytes) -> bytes | None:
        """Returns the value of the cluster key `key`, including buffered writes; None if absent."""
        if (write := self.writes.get(key)) is not None:
            return write.value
        if key not in self._fetched:
            await self.fetch([key])
        return self._fetched_value(key)

    def _fetched_value(self, key: bytes) -> bytes | None:
        record = self._fetched.get(key)
        return None if record is None else record.value

    async def ttl_ms(self, key: bytes) -> int | None:
        """Returns the remaining TTL of the existing `key`, or None if it has no TTL."""
        if (write := self.writes.get(key)) is not None and write.ttl_ms is not KEEP_TTL:
            return write.ttl_ms
        if key not in self._stored_ttls_ms:
            # The commit fails if the key has changed since it was read, so this TTL belongs to it.
            left_s = await self.store.client.ttl(key)
            self._stored_ttls_ms[key] = None if left_s is None else max(1, round(left_s * 1000))
        return self._stored_ttls_ms[key]

    def write(self, key: bytes, value: bytes | None, ttl_ms: TtlMs) -> None:
        """Buffers a put of `value`, or a delete if it is None. To keep a TTL, read the key
        first.
        """
        earlier = self.writes.get(key)
        if ttl_ms is KEEP_TTL:
            if earlier is not None:
                ttl_ms = earlier.ttl_ms
            elif self._fetched[key] is None:
                ttl_ms = None
        self._undo.append((key, earlier))
        self.writes[key] = BufferedWrite(value, ttl_ms)

    def savepoint(self) -> Savepoint:
        """Returns a marker of the writes so far, for `roll_back` and `written_since`."""
        return len(self._undo), len(self.messages), len(self.pages.edits)

    def written_since(self, savepoint: Savepoint) -> list[bytes]:
        """Returns the keys that were written since `savepoint`, in order."""
        return [key for key, _ in self._undo[savepoint[0] :]]

    def roll_back(self, savepoint: Savepoint) -> None:
        """Undoes the writes since `savepoint`."""
        writes, messages, page_edits = savepoint
        del self.messages[messages:]
        del self.pages.edits[page_edits:]
        while len(self._undo) > writes:
            key, earlier = self._undo.pop()
            if earlier is None:
                del self.writes[key]
            else:
                self.writes[key] = earlier

    @property
    def is_single_put(self) -> bool:
        """Whether the transaction has read one key, and only gives that key a new value."""
        if len(self._fetched) != 1 or len(self.writes) != 1 or self.messages or self.pages.edits:
            return False
        ((key, (value, _ttl_ms)),) = self.writes.items()
        return key in self._fetched and value is not None and value is not self._fetched_value(key)

    async def commit_single_put(self, timeout_s: float) -> None:
        """Commits the only write as a conditional put, which is cheaper than a transaction."""
        if timeout_s <= 0:
            raise DeadlineExceeded("the command took longer than the timeout; nothing was applied")
        ((key, (value, ttl_ms)),) = self.writes.items()
        try:
            await self.store.client.put(
                key,
                value or b"",
                ttl=None if ttl_ms is KEEP_TTL else ttl_s(ttl_ms),
                keep_ttl=ttl_ms is KEEP_TTL,
                if_revision=self.revision(key),
                timeout_s=timeout_s,
            )
        except ConditionFailed:
            raise key_changed_error(key) from None

    async def flush(self) -> None:
        """Passes the writes to the kvstore transaction, which is then ready to commit."""
        # The commit confirms only what the kvstore transaction itself has read.
        if self.needs_commit and (changed := await self._recheck_linearizable_reads(self.kv_txn)):
            raise key_changed_error(changed)
        if self.pages.edits:
            await self._flush_pages()
        for key, (value, ttl_ms) in self.writes.items():
            if value is None:
                self.kv_txn.delete(key)
            elif ttl_ms is KEEP_TTL:
                self.kv_txn.put(key, value, keep_ttl=True)
            elif value is self._fetched_value(key):
                self.kv_txn.touch(key, ttl_s(ttl_ms))
            else:
                self.kv_txn.put(key, value, ttl=ttl_s(ttl_ms))
        for key, message in self.messages:
            self.kv_txn.put(key, message, ttl=MESSAGE_TTL_S)

    async def _flush_pages(self) -> None:
        self.store.databases_to_sweep.update(edit.location.database for edit in self.pages.edits)
        for place, old, new in await self.pages.flush(self.kv_txn):
            key = place.database + place.key
            write = self.writes[key]
            kind, payload = unpack_value(write.value or b"")
            if payload == old:
                self.writes[key] = write._replace(value=pack_value(kind, new))


def key_changed_error(key: bytes) -> TransactionConflict:
    """Returns the conflict for a key that has changed since an attempt read it."""
    return TransactionConflict(f"key {key!r} has changed since it was read", key)


def _revision(record: Record | None) -> int:
    return 0 if record is None else record.mod_revision
