"""Saves a collection together with the keyspace events of its change."""

from kvstore.gateways.redis.collections.access import save
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify
from kvstore.gateways.redis.structures.structure import RedisCollection


async def save_change(txn: RedisTransaction, changed: RedisCollection, event: str) -> None:
    """Saves a collection, and publishes `event`, followed by `del` if that deletes the key.

    A new collection that stays empty causes no `event`.
    """
    if txn.notified:
        remains = len(changed) > 0 or changed.KIND is ValueType.STREAM
        if remains or changed.collection.exists:
            notify(txn, event, changed.key)
        if not remains and await txn.lookup(changed.key) is not None:
            notify(txn, "del", changed.key)
    await save(txn, changed)
