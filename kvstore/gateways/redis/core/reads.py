"""The reads of one attempt at a transaction, and the checks that they were valid.

A value comes from a leader, from a snapshot, or from the user's recent values. Only the keys that a
command has used are checked, not those that were fetched in vain.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from kvstore import AsyncSnapshot, AsyncTransaction, Record, TransactionConflict
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.tree.errors import BudgetExceeded

LONG_TIMEOUT_S: Final = 60.0
"""The least timeout for each request of a large transaction, and for its retries."""
LARGE_KEYS_MIN: Final = 2048
LARGE_BYTES_MIN: Final = 4 << 20
"""A transaction is large with this many keys or commands, or with this many bytes."""
KEYS_PER_TURN: Final = 1024
"""Loops over many keys let other connections run after this many."""
VALUE_BYTES_MAX: Final = 1 << 30
"""The limit on the values that an attempt fetches, all of which it keeps in memory."""
_PREDICTED_KEYS_MAX: Final = 256
_PREDICTED_BYTES_MAX: Final = 256 << 10


class TransactionReads:
    """Fetches and holds the stored values that one attempt reads."""

    def __init__(
        self,
        store: UserStore,
        timeout_s: float,
        snapshot: AsyncSnapshot[bytes] | None,
        may_predict: bool,
    ) -> None:
        self._store = store
        self._timeout_s = timeout_s
        self.is_large = False
        """Whether the transaction has grown so large that it has LONG_TIMEOUT_S."""
        self._page_bytes = 0
        self._value_bytes = 0
        self._snapshot = snapshot
        self._may_predict = may_predict and snapshot is None and store.recent.is_trusted
        self.values: dict[bytes, bytes | None] = {}
        """The keys that were fetched or predicted. None means absent."""
        self._records: dict[bytes, Record | None] = {}
        """The keys that were fetched."""
        self._predicted_bytes = 0
        self.has_predictions = False
        """Whether any value was predicted instead of fetched."""
        self.used: dict[bytes, None] = {}
        """The keys that commands have read."""
        self._ttls_ms: dict[bytes, int | None] = {}
        self._linearizable_key: bytes | None = None
        """The key whose read needs no confirmation, as long as it is the only one used."""

    @property
    def timeout_s(self) -> float:
        """The timeout of each request. A command as a whole may take as long as it needs."""
        return max(self._timeout_s, LONG_TIMEOUT_S if self.is_large else 0.0)

    async def begin(self) -> AsyncTransaction[bytes]:
        """Begins a kvstore transaction. It holds nothing before its commit, so it needs no exit."""
        return await self._store.client.begin(timeout_s=self.timeout_s).__aenter__()

    # --- fetching

    def predict(self, keys: list[bytes]) -> list[bytes]:
        """Takes what it can of the unknown `keys` from the recent values. Returns the others."""
        if not self._may_predict or len(self.values) + len(keys) > _PREDICTED_KEYS_MAX:
            return keys
        others = []
        for key in keys:
            is_known, value = self._store.recent.predict(key)
            if is_known and self._predicted_bytes < _PREDICTED_BYTES_MAX:
                self.values[key], self.has_predictions = value, True
                self._predicted_bytes += len(value or b"")
            else:
                others.append(key)
        return others

    async def fetch(self, keys: list[bytes]) -> None:
        """Reads `keys`, many in each round trip. Raises TransactionConflict for a misprediction."""
        if len(self.values) + len(keys) >= LARGE_KEYS_MIN:
            self.is_large = True
        for start in range(0, len(keys), KEYS_PER_TURN):
            some = keys[start : start + KEYS_PER_TURN]
            if self._snapshot is None:
                # A leader answers a transaction's reads without first confirming its leadership.
                await self._add(some, await (await self.begin()).get_many_records(some))
            else:
                found = await self._snapshot.get_many(some, timeout_s=self.timeout_s)
                self.values.update({key: found.get(key) for key in some})
            self._value_bytes += sum(len(self.values[key] or b"") for key in some)
            if self._value_bytes > VALUE_BYTES_MAX:
                raise BudgetExceeded(
                    f"the keys of the command or transaction hold more than {VALUE_BYTES_MAX >> 20}"
                    " MiB; nothing was applied. Split it into smaller ones"
                )

    async def fetch_records(self, keys: Iterable[bytes]) -> None:
        """Reads those of `keys` whose revisions are not known yet."""
        if missing := [key for key in keys if key not in self._records]:
            await self.fetch(missing)

    async def fetch_linearizable(self, key: bytes) -> None:
        """Reads `key`, so that an attempt which uses no other key needs no confirmation."""
        await self._store.doubts.settle([key])
        record = await self._store.client.get_record(key, timeout_s=self.timeout_s)
        await self._add([key], {} if record is None else {key: record})
        self._linearizable_key = key

    async def _add(self, keys: list[bytes], found: Mapping[bytes, Record]) -> None:
        mispredicted = None
        for count, key in enumerate(keys, 1):
            record = self._records.setdefault(key, found.get(key))
            value = None if record is None else record.value
            if len(keys) <= _PREDICTED_KEYS_MAX:
                self._store.recent.note_read(key, value)
            if self.values.setdefault(key, value) != value:
                mispredicted = key
            if not count % KEYS_PER_TURN:
                await asyncio.sleep(0)
        if mispredicted is not None:
            raise key_changed_error(mispredicted)

    async def get_many(self, keys: Sequence[bytes]) -> Mapping[bytes, bytes]:
        """Returns the values of `keys`, which the commit does not check. Used for pages."""
        if self._snapshot is None:
            found = await self._store.client.get_many(keys, timeout_s=self.timeout_s)
        else:
            found = await self._snapshot.get_many(keys, timeout_s=self.timeout_s)
        self._page_bytes += sum(map(len, found.values()))
        if self._page_bytes >= LARGE_BYTES_MIN:
            self.is_large = True
        return found

    async def record(self, key: bytes) -> Record | None:
        """Returns the record of `key`. The attempt then depends on its revision."""
        self.used[key] = None
        await self.fetch_records([key])
        return self._records[key]

    async def ttl_ms(self, key: bytes) -> int | None:
        """Returns the remaining TTL of the stored `key`, or None if it has no TTL."""
        if key in self._ttls_ms:
            return self._ttls_ms[key]
        if self._snapshot is not None:
            left_s = await self._snapshot.ttl(key, timeout_s=self.timeout_s)
        elif (record := await self.record(key)) is not None and record.expiry_ms:
            # The attempt fails if the key has changed since it was read, so this TTL belongs to it.
            self._linearizable_key = None
            left_s = await self._store.client.ttl(key, timeout_s=self.timeout_s)
        else:
            left_s = None
        ttl_ms = self._ttls_ms[key] = None if left_s is None else max(1, round(left_s * 1000))
        return ttl_ms

    # --- checking

    def seen(self, key: bytes) -> Record | bytes | None:
        """Returns the fetched record of `key`, or else its predicted value."""
        return self._records[key] if key in self._records else self.values[key]

    async def add_to(self, kv_txn: AsyncTransaction[bytes]) -> None:
        """Makes the commit of `kv_txn` check all keys that were used."""
        for count, key in enumerate(self.used, 1):
            kv_txn.expect(key, self.seen(key))
            if not count % KEYS_PER_TURN:
                await asyncio.sleep(0)

    async def confirm(self, *, is_atomic: bool, in_order: bool) -> None:
        """Ends an attempt that writes nothing. Raises TransactionConflict if a read was outdated.

        With `is_atomic`, all reads must have been valid at one moment.
        """
        used = list(self.used)
        if self._snapshot is not None or not used or used == [self._linearizable_key]:
            return
        if len(used) == 1 or not is_atomic:
            if (changed := await self.find_changed_key()) is not None:
                raise key_changed_error(changed)
            return
        # A value may change and change back between two reads, but a revision cannot.
        await self.fetch_records([key for key in used if self.values[key] is not None])
        kv_txn = await self.begin()
        await self.add_to(kv_txn)
        gateway_hooks.decide_at(kv_txn, self._store.channels_key)
        await kv_txn.commit(in_order=in_order)

    async def find_changed_key(self) -> bytes | None:
        """Rereads the keys that were used, and returns one that has changed, or None."""
        used, changed = list(self.used), None
        if self._snapshot is not None or not used:
            return None
        found = await self._store.client.get_many_records(used, timeout_s=self.timeout_s)
        for key in used:
            record, seen = found.get(key), self.seen(key)
            value = None if record is None else record.value
            if len(used) <= _PREDICTED_KEYS_MAX:
                self._store.recent.note_read(key, value)
            if (value if isinstance(seen, bytes) else record) != seen:
                changed = key
        return changed


def key_changed_error(key: bytes) -> TransactionConflict:
    """Returns the conflict for a key that has changed since an attempt read it."""
    return TransactionConflict(f"key {key!r} has changed since it was read", key)
