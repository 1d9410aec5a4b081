"""The record of what imports have written, which alone permits overwriting or deleting a key.

Each imported key has an entry (entry.py). The entry commits together with the key, so an entry
without its key shows a delete. It expires shortly after the key.
"""

import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from kvstore import AsyncTransaction, Compare, Put, Record, TransactionConflict
from kvstore.datatools.from_redis import old_journal
from kvstore.datatools.from_redis.elements import without_cached_count
from kvstore.datatools.from_redis.entry import Entry, decode_entry, entry_key
from kvstore.datatools.from_redis.source import KEYS_PER_BATCH, RedisSource
from kvstore.datatools.from_redis.target import GatewayTarget
from kvstore.datatools.from_redis.tasks import run_all
from kvstore.gateways.redis.core.store import TTL_MS_MAX, ttl_s

_GRACE_MS: Final = 30_000
"""How long an entry outlives its key. The two may expire by the clocks of different partitions."""
_SKEW_MS: Final = 2000
"""How much later than its key's TTL an entry's TTL may begin, since partitions apply in turn."""
_PARTS: Final = 4
_PART_KEYS_MIN: Final = 16


class KeyState(NamedTuple):
    """A key and its entry, as they were read from the cluster."""

    name: bytes
    key: bytes
    record: Record | None
    entry_key: bytes
    entry_record: Record | None

    @property
    def entry(self) -> Entry | None:
        """The decoded entry."""
        return decode_entry(self.entry_record.value) if self.entry_record else None

    @property
    def expiry_ms(self) -> float:
        """When the key expires or else its entry, by the clock of its partition."""
        record = self.record or self.entry_record
        return record.expiry_ms if record and record.expiry_ms else math.inf


class _Outdated(Exception):
    """Some keys of a transaction have changed. The argument has the states of the others."""


class Journal:
    """The journal of one database."""

    def __init__(self, source: RedisSource, target: GatewayTarget, database: int) -> None:
        self._source = source
        self._address = str(source.address)
        self._client = target.client
        self._key = partial(target.layout.key, database)
        self._prefix = b"%bimports/%d/" % (target.layout.prefix, database)
        self._entries = self._prefix + b"keys/"
        self._entry_key = partial(entry_key, self._entries)

    async def read(
        self, names: Sequence[bytes], entry_records: dict[bytes, Record] | None = None
    ) -> list[KeyState]:
        """Returns the state of each key, with the given `entry_records` or else the current ones.

        `commit` finds out if a write came in between.
        """
        keys = [(name, self._key(name), self._entry_key(name)) for name in names]
        unread = [at for _, _, at in keys] if entry_records is None else []
        found = await self._client.get_many_records([key for _, key, _ in keys] + unread)
        entries = found if entry_records is None else entry_records
        return [KeyState(name, key, found.get(key), at, entries.get(at)) for name, key, at in keys]

    async def entry_records(self, names: Sequence[bytes]) -> dict[bytes, Record]:
        """Returns the stored entries of `names` by their keys, without reading any value."""
        return await self._client.get_many_records([self._entry_key(name) for name in names])

    async def entries(self) -> AsyncIterator[list[Entry]]:
        """Yields all entries in batches. Ignores values of another format."""
        batch: list[Entry] = []
        async with aclosing(self._client.scan(prefix=self._entries)) as stored:
            async for _, value in stored:
                if entry := decode_entry(value):
                    batch.append(entry)
                if len(batch) == KEYS_PER_BATCH:
                    yield batch
                    batch = []
        yield batch

    async def foreign_write(self, state: KeyState) -> str | None:
        """Says what anyone but an import has done to a key. Returns None if nothing."""
        record, entry = state.record, state.entry
        if record is not None and not (entry and entry.checksums):
            return "no import wrote its value in kvstore"
        if entry is None:
            return None
        if entry.replication_id is None:
            return old_journal.foreign_write(entry, record)
        if record is None:
            left_ms = await self._left_ms(state.entry_key, state.entry_record)
            has_expired = left_ms <= _GRACE_MS + _SKEW_MS
            return None if has_expired else "it was deleted in kvstore since it was imported"
        is_imported = entry.describes(record) and await self._has_imported_ttl(state)
        return None if is_imported else "it has changed in kvstore since it was imported"

    async def _has_imported_ttl(self, state: KeyState) -> bool:
        if not (state.record and state.record.expiry_ms):
            return not (state.entry_record and state.entry_record.expiry_ms)
        pairs = (state.key, state.record), (state.entry_key, state.entry_record)
        key_ms, entry_ms = await run_all(self._left_ms(*each) for each in pairs)
        return not key_ms or abs(entry_ms - key_ms) <= 2 * _GRACE_MS

    async def _left_ms(self, key: bytes, record: Record | None) -> float:
        left_s = await self._client.ttl(key) if record and record.expiry_ms else None
        return math.inf if left_s is None else left_s * 1000

    def new_entry(
        self, name: bytes, stored: bytes | None, version: int, ttl_ms: int | None
    ) -> tuple[bytes, int | None]:
        """Returns the value and the TTL of the entry for a key that this import writes or lists."""
        checksums = [] if stored is None else [xxh3_64_intdigest(without_cached_count(stored))]
        source = self._source
        entry = Entry(name, checksums, version, self._address, source.run_id, source.history[0])
        return entry.encode(), ttl_ms and min(ttl_ms + _GRACE_MS, TTL_MS_MAX)

    async def add_listed(self, state: KeyState, ttl_ms: int | None) -> bool:
        """Records a listed key, so that its delete shows. Returns False if it has an entry."""
        if state.entry_record:
            return False
        entry, ttl_ms = self.new_entry(state.name, None, 0, ttl_ms)
        result = await self._client.transaction(
            compare=[Compare.absent(state.entry_key)],
            then=[Put(state.entry_key, entry, ttl=ttl_s(ttl_ms))],
        )
        return result.succeeded

    async def commit(
        self, states: list[KeyState], write: Callable[[AsyncTransaction[bytes], KeyState], None]
    ) -> set[bytes]:
        """Calls `write` for the `states` that are still current, and returns their names.

        One expiry aborts a whole transaction. The other keys then commit in parts, ordered by their
        expiry, so that only the first part is likely to be aborted again.
        """
        is_repeated = False

        async def attempt(txn: AsyncTransaction[bytes]) -> None:
            nonlocal is_repeated
            if is_repeated and len(left := await self._unchanged(states)) < len(states):
                raise _Outdated(left)
            is_repeated = True
            for each in states:
                txn.expect(each.key, each.record)
                txn.expect(each.entry_key, each.entry_record)
                write(txn, each)

        try:
            if states:
                await self._client.run(attempt)
            return {each.name for each in states}
        except _Outdated as outdated:
            left = outdated.args[0]
        except TransactionConflict:  # the attempt was too slow for a second one
            if len(left := await self._unchanged(states)) == len(states):
                raise
        left.sort(key=lambda each: each.expiry_ms)
        size = (
            max(_PART_KEYS_MIN, len(left) // _PARTS)
            if left and left[0].expiry_ms < math.inf
            else len(states)
        )
        parts = [left[at : at + size] for at in range(0, len(left), size)]
        return set[bytes]().union(*await run_all(self.commit(each, write) for each in parts))

    async def _unchanged(self, states: list[KeyState]) -> list[KeyState]:
        current = await self.read([each.name for each in states])
        return [old for old, new in zip(states, current, strict=True) if old == new]

    async def convert(self) -> None:
        """Takes over what a journal of an earlier format has recorded."""
        await old_journal.convert(self._client, self._prefix, self._entries, self._source.run_id)
