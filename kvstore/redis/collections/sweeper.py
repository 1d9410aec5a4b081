"""Deletes the pages that no collection refers to any more.

Any number of gateways may sweep at the same time, and a sweep may be interrupted at any point.
"""

from __future__ import annotations

import asyncio
import itertools
from contextlib import aclosing, suppress
from typing import Final

import structlog

from kvstore import AsyncClient, AsyncTransaction, KVStoreError, PermissionDenied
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
                with suppress(PermissionDenied):
                    if await sweep(store.client, database):
                        store.databases_to_sweep.add(database)
            except KVStoreError as error:
                _log.warning("sweep failed", database=database, error=str(error))
                store.databases_to_sweep.add(database)
        await asyncio.sleep(max(PAUSE_S, _PAUSE_FACTOR * (clock() - began_s)))


async def sweep(kv: AsyncClient, database: bytes) -> bool:
    """Deletes the unused pages in one database. Returns whether to sweep it again soon."""
    has_pages = may_delete = False
    records = kv.scan(start=database + layout.GARBAGE, end=database + layout.PAGES)
    async with aclosing(records):
        async for record, value in records:
            has_pages = True
            if not await _may_be_garbage(kv, database, record, value):
                continue
            if not may_delete and (state := await _mirror_state_key(kv, database)):
                _log.info("a mirror's target is not swept", database=database, state_key=state)
                return False
            may_delete = True
            if record.startswith(database + layout.GARBAGE):
                await _sweep_garbage_list(kv, database, record)
            else:
                await _sweep_collection(kv, database, record)
    return has_pages


async def _may_be_garbage(kv: AsyncClient, database: bytes, record: bytes, value: bytes) -> bool:
    """Returns whether the bookkeeping key `record` may point to pages that can be deleted.

    That is true of every list of discarded pages. It is also true of a collection's
    registry entry, if the Redis key in that entry no longer seems to hold the collection.
    """
    if not record.startswith(database + layout.REGISTRY):
        return record.startswith(database + layout.GARBAGE)
    collection_id = record.removeprefix(database + layout.REGISTRY)
    return not _holds_collection(await kv.get(database + value), collection_id)


async def _mirror_state_key(kv: AsyncClient, database: bytes) -> bytes | None:
    """Returns the progress key of a `kvstore mirror` that writes to the database, or None.

    Only keys that the user may read are found. A mirror delivers keys in any order, so pages that
    look unused may belong to a collection whose own key has yet to arrive.
    """
    for length in range(len(database) + 1):
        key = database[:length] + MIRROR_STATE_NAME
        with suppress(PermissionDenied):
            if await kv.get(key) is not None:
                return key
    return None


async def _sweep_collection(kv: AsyncClient, database: bytes, record: bytes) -> None:
    """Deletes all pages of a collection, if the collection was deleted or overwritten.

    `record` is the collection's registry entry, which names the key that should hold it.
    """
    collection_id = record.removeprefix(database + layout.REGISTRY)

    async def is_abandoned(txn: AsyncTransaction) -> bool:
        # RENAME changes the root and its registry entry atomically, so read both in one
        # transaction.
        owner = await txn.get(record)
        return owner is not None and not _holds_collection(
            await txn.get(database + owner), collection_id
        )

    if await kv.run(is_abandoned):
        await kv.delete_range(prefix=database + layout.PAGES + collection_id)
        await kv.delete(record)


def _holds_collection(stored: bytes | None, collection_id: bytes) -> bool:
    kind, payload = unpack_value(stored or b"")
    try:
        return kind is not ValueType.STRING and decode_root(payload).id == collection_id
    except UnreadableCollection:
        return True  # leave the decision to a newer gateway


async def _sweep_garbage_list(kv: AsyncClient, database: bytes, record: bytes) -> None:
    """Deletes the unused pages that are listed under the key `record`, and then the list.

    Does nothing while the list has a lease, because the transaction that wrote the pages
    may still commit and use them.
    """
    name = record.removeprefix(database + layout.GARBAGE)
    lease = database + layout.LEASES + name

    async def unleased_pages(txn: AsyncTransaction) -> bytes | None:
        # A commit deletes the lease and the list together, so both must be read together.
        found = await txn.get_many([record, lease])
        return None if lease in found else found.get(record)

    pages = await kv.run(unleased_pages)
    if pages is None:
        return
    collection_id = layout.garbage_list_owner(name)
    keys = [
        layout.page_key(database, collection_id, page) for page in layout.decode_garbage_list(pages)
    ]
    for start in range(0, len(keys), _DELETES_PER_STEP):
        await asyncio.gather(*map(kv.delete, keys[start : start + _DELETES_PER_STEP]))
    await kv.delete(record)
