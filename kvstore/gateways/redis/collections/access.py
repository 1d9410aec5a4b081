"""Opens and saves the collection under a key."""

from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.structure import RedisCollection
from kvstore.gateways.redis.tree.collection import StoredCollection
from kvstore.gateways.redis.tree.layout import RootLocation


def root_location(txn: RedisTransaction, key: bytes) -> RootLocation:
    """Returns where the collection under the Redis key `key` is stored in the cluster."""
    database = txn.stored_key(b"")
    return RootLocation(database, txn.stored_key(key)[len(database) :])


async def load[S: RedisCollection](txn: RedisTransaction, key: bytes, structure: type[S]) -> S:
    """Returns the collection under `key`, which is empty if the key is absent."""
    unsaved = txn.unsaved.get(key)
    if unsaved is not None and unsaved[0] is structure.KIND:
        return structure(key, unsaved[1])
    return _open(txn, key, structure, await txn.get(key, structure.KIND))


def create[S: RedisCollection](txn: RedisTransaction, key: bytes, structure: type[S]) -> S:
    """Returns an empty collection. Saving it replaces whatever `key` holds, and its TTL."""
    return _open(txn, key, structure, None)


def _open[S: RedisCollection](
    txn: RedisTransaction, key: bytes, structure: type[S], payload: bytes | None
) -> S:
    collection = StoredCollection(
        txn.buffer.pages, root_location(txn, key), payload, structure.SEPARATOR_BYTES
    )
    return structure(key, collection)


async def save(txn: RedisTransaction, changed: RedisCollection) -> None:
    """Writes a changed collection to its key, or deletes the key if the collection is empty and not
    a stream. The collection must not be used afterwards.
    """
    collection = changed.collection
    if txn.defers_saves and collection.exists:  # so the buffer knows every key and its type
        txn.unsaved[changed.key] = changed.KIND, collection
    elif len(changed) or changed.KIND is ValueType.STREAM:
        await txn.put_collection(changed.key, changed.KIND, collection)
    else:
        collection.save()  # deletes the pages
        if await txn.lookup(changed.key) is not None:
            txn.delete(changed.key)
