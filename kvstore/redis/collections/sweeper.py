"""Deletes the pages that no collection refers to any more.

Any number of gateways may sweep at the same time, and a sweep may be interrupted at any point.
Restores and mirrors bring deleted collections back, so each delete is part of a transaction that
checks again that the pages are unused.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from typing import Final

import structlog

from kvstore import (
    AsyncClient,
    AsyncTransaction,
    KVStoreError,
    PermissionDenied,
    ReadOnly,
    Record,
    TransactionConflict,
)
from kvstore.redis.core.layout import DATABASES, ValueType, unpack_value
from kvstore.redis.core.store import UserStore
from kvstore.redis.tree import layout
from kvstore.redis.tree.errors import UnreadableCollection
from kvstore.redis.tree.root import decode_root

PAUSE_S: Final = 5.0
ROUNDS_PER_FULL_SWEEP: Final = 12
"""Every this many rounds, all databases are swept, not only those known to have pages."""
MIRROR_STATE_NAME: Final = b".kvstore-mirror"
"""Appended to a mirror's prefix, this is the key of the mirror's state in the target cluster."""
_PAUSE_FACTOR: Final = 4
"""The pause lasts at least this many times as long as the round before it."""
_DELETES_PER_STEP: Final = 256

_Check = Callable[[AsyncTransaction], Awaitable[bool]]

_log: Final = structlog.get_logger("kvstore.redis")


async def sweep_forever(store: UserStore) -> None:
    """Keeps deleting unused pages of collections, in all databases that the user may write.

    Runs until it is cancelled.
    """
    clock = asyncio.get_running_loop().time
    for number in itertools.count():
        began_s = clock()
        if number % ROUNDS_PER_FULL_SWEEP == 0:
            store.databases_to_sweep.update(store.key(each, b"") for each in range(DATABASES))
        databases, store.databases_to_sweep = store.databases_to_sweep, set()
        for database in sorted(databases):
            try:
                with suppress(PermissionDenied, ReadOnly):
                    if await sweep(store.client, database):
                        store.databases_to_sweep.add(database)
            except KVStoreError as error:
                _log.warning("sweep failed", database=database, error=str(error))
                store.databases_to_sweep.add(database)
        await asyncio.sleep(max(PAUSE_S, _PAUSE_FACTOR * (clock() - began_s)))


async def sweep(kv: AsyncClient, database: bytes) -> bool:
    """Deletes the unused pages in one database. Returns whether to sweep it again soon."""
    try:
        return await _DatabaseSweep(kv, database, (await kv.cluster_map()).recovery_index).run()
    except _MirrorTarget as found:
        _log.info("a mirror's target is not swept", database=database, state_key=found.args[0])
        return False


class _MirrorTarget(Exception):
    """A mirror writes to the database. The argument is the key of the mirror's state.

    A mirror delivers keys in any order, so pages that look unused may belong to a collection whose
    root has yet to arrive.
    """


class _DatabaseSweep:
    """One pass over the garbage lists and the registry of a database."""

    def __init__(self, kv: AsyncClient, database: bytes, recovery: int) -> None:
        self._kv = kv
        self._database = database
        self._recovery = recovery
        """The revision at which the cluster continued after its last recovery, or 0."""
        self._state_keys: list[bytes] | None = None
        """The keys that would hold a mirror's state, as far as the user may read them."""

    async def run(self) -> bool:
        """Deletes the unused pages, and returns whether the database had any pages."""
        kv, database = self._kv, self._database
        has_pages = False
        records = kv.scan_records(start=database + layout.GARBAGE, end=database + layout.PAGES)
        async with aclosing(records):
            async for key, record in records:
                has_pages = True
                with suppress(TransactionConflict):  # one busy key must not hold up the others
                    if key.startswith(database + layout.GARBAGE):
                        await self._sweep_garbage_list(key, record)
                    elif key.startswith(database + layout.REGISTRY):
                        await self._sweep_collection(key, record)
        return has_pages

    async def _sweep_collection(self, key: bytes, entry: Record) -> None:
        """Deletes all pages of a collection, if the collection was deleted or overwritten.

        `entry` is the collection's registry entry, stored under `key`.
        """
        collection_id = key.removeprefix(self._database + layout.REGISTRY)
        root_key = self._database + entry.value

        async def is_abandoned(txn: AsyncTransaction) -> bool:
            # RENAME changes the root and its registry entry atomically, so both must be read.
            found = await txn.get_many_records([key, root_key])
            root = found[root_key].value if root_key in found else None
            return found.get(key) == entry and not _holds_collection(root, collection_id)

        is_live = _holds_collection(await self._kv.get(root_key), collection_id)
        # A recovery may have lost the root's partition, or half of a RENAME. Only within one
        # partition does an entry that survived prove that its root would have survived, too.
        if entry.mod_revision <= self._recovery and not await self._share_partition(key, root_key):
            if is_live:
                await self._renew_entry(key, entry, root_key)
        elif not is_live:
            prefix = self._database + layout.PAGES + collection_id
            await self._delete_prefix(prefix, key, is_abandoned)

    async def _renew_entry(self, key: bytes, entry: Record, root_key: bytes) -> None:
        """Rewrites a registry entry, to record that its root has existed since the recovery."""
        collection_id = key.removeprefix(self._database + layout.REGISTRY)
        await self._readable_state_keys()  # only a mirror writes to its target
        async with self._kv.begin() as txn:
            found = await txn.get_many([key, root_key])
            if found.get(key) == entry.value and _holds_collection(
                found.get(root_key), collection_id
            ):
                txn.put(key, entry.value)

    async def _sweep_garbage_list(self, key: bytes, garbage: Record) -> None:
        """Deletes the unused pages on the list `garbage`, and then the list, stored under `key`.

        Does nothing while the list has a lease, because the transaction that wrote the pages may
        still commit and use them. Nor does it trust a list that predates a recovery, which may
        have kept only half of that transaction.
        """
        name = key.removeprefix(self._database + layout.GARBAGE)
        lease = self._database + layout.LEASES + name

        async def is_unleased(txn: AsyncTransaction) -> bool:
            # A commit deletes the lease and the list together, so both must be read together.
            found = await txn.get_many_records([key, lease])
            return lease not in found and found.get(key) == garbage

        if garbage.mod_revision <= self._recovery:
            return
        owner = layout.garbage_list_owner(name)
        pages = layout.decode_garbage_list(garbage.value)
        keys = [*(layout.page_key(self._database, owner, page) for page in pages), key]
        for start in range(0, len(keys), _DELETES_PER_STEP):
            if not await self._delete_if(is_unleased, keys[start : start + _DELETES_PER_STEP]):
                return

    async def _delete_prefix(self, prefix: bytes, last: bytes, is_unused: _Check) -> None:
        """Deletes the keys with `prefix` and then the key `last`, as long as `is_unused`."""
        step: list[bytes] = []
        async with aclosing(self._kv.scan_keys(prefix=prefix)) as keys:
            async for key in keys:
                step.append(key)
                if len(step) == _DELETES_PER_STEP:
                    if not await self._delete_if(is_unused, step):
                        return
                    step = []
        await self._delete_if(is_unused, [*step, last])

    async def _delete_if(self, is_unused: _Check, keys: Sequence[bytes]) -> bool:
        """Deletes `keys` in a transaction that checks `is_unused`. Returns whether it did."""
        state_keys = await self._readable_state_keys()
        if (await self._kv.cluster_map()).recovery_index != self._recovery:
            return False  # what this sweep has found missing may have been lost

        async def delete(txn: AsyncTransaction) -> bool:
            if states := await txn.get_many(state_keys):
                raise _MirrorTarget(min(states))
            if not await is_unused(txn):
                return False
            for key in keys:
                txn.delete(key)
            return True

        return await self._kv.run(delete)

    async def _readable_state_keys(self) -> list[bytes]:
        """Returns the keys that would hold a mirror's state. Raises _MirrorTarget if one does."""
        if self._state_keys is None:
            self._state_keys = []
            for length in range(len(self._database) + 1):
                key = self._database[:length] + MIRROR_STATE_NAME
                with suppress(PermissionDenied):
                    if await self._kv.get(key) is not None:
                        raise _MirrorTarget(key)
                    self._state_keys.append(key)
        return self._state_keys

    async def _share_partition(self, one: bytes, other: bytes) -> bool:
        first, second = await self._kv.read(one), await self._kv.read(other)
        return first.receipt.partition == second.receipt.partition


def _holds_collection(stored: bytes | None, collection_id: bytes) -> bool:
    kind, payload = unpack_value(stored or b"")
    try:
        return kind is not ValueType.STRING and decode_root(payload).id == collection_id
    except UnreadableCollection:
        return True  # leave the decision to a newer gateway
