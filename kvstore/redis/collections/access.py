"""Opens and saves the collection under a key."""

from __future__ import annotations

from typing import TypeVar

from kvstore.redis.core.buffer import KEEP_TTL
from kvstore.redis.core.layout import Kind
from kvstore.redis.core.transaction import Transaction
from kvstore.redis.structures.structure import Structure
from kvstore.redis.tree.collection import Collection
from kvstore.redis.tree.layout import Place

S = TypeVar("S", bound=Structure)


def place(txn: Transaction, key: bytes) -> Place:
    """Returns where the collection under the Redis key `key` is stored in the cluster."""
    database = txn.stored_key(b"")
    return Place(database, txn.stored_key(key)[len(database) :])


async def load(txn: Transaction, key: bytes, structure: type[S]) -> S:
    """Returns the collection under `key`, which is empty if the key is absent."""
    return _open(txn, key, structure, await txn.get(key, structure.KIND))


def create(txn: Transaction, key: bytes, structure: type[S]) -> S:
    """Returns an empty collection. Saving it replaces whatever `key` holds, and its TTL."""
    return _open(txn, key, structure, None)


def _open(txn: Transaction, key: bytes, structure: type[S], payload: bytes | None) -> S:
    collection = Collection(txn.buffer.pages, place(txn, key), payload, structure.SEPARATORS)
    return structure(key, collection)


async def save(txn: Transaction, changed: Structure) -> None:
    """Writes a changed collection to its key, or deletes the key if the collection is empty and not
    a stream. The collection must not be used afterwards.
    """
    collection = changed.collection
    payload = collection.save()
    if len(changed) or changed.KIND is Kind.STREAM:
        txn.put(changed.key, changed.KIND, payload, KEEP_TTL if collection.exists else None)
    elif await txn.lookup(changed.key) is not None:
        txn.delete(changed.key)
