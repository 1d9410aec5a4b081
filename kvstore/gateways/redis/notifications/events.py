"""Publishes the keyspace events of commands, in the transaction of their writes."""

import secrets
from collections.abc import Iterator, Sequence
from typing import Final

from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.channels import EVENTS, KeyspaceEvent

_EVENTS_BY_CLASS: Final = {
    b"g": "copy_to del expire move_from move_to persist rename_from rename_to",
    b"$": "append incrby incrbyfloat pfadd set setbit setrange",
    b"l": "linsert lpop lpush lrem lset ltrim rpop rpush sortstore",
    b"s": "sadd sdiffstore sinterstore spop srem sunionstore",
    b"h": "hdel hincrby hincrbyfloat hset",
    b"z": "georadiusstore geosearchstore zadd zdiffstore zincr zinterstore zpopmax zpopmin"
    " zrangestore zrem zremrangebylex zremrangebyrank zremrangebyscore zunionstore",
    b"t": "xadd xdel xgroup-create xgroup-createconsumer xgroup-delconsumer xgroup-destroy"
    " xgroup-setid xsetid xtrim",
    b"n": "new",
    b"m": "keymiss",
}
_CLASSES: Final = {name: flag for flag, names in _EVENTS_BY_CLASS.items() for name in names.split()}
_MESSAGE_BYTES: Final = 64 << 10
_KEY_OVERHEAD_BYTES: Final = 4
_HEADER_BYTES_MAX: Final = 64


def notify(txn: RedisTransaction, event: str, *keys: bytes) -> None:
    """Publishes `event` for each of `keys`, if notifications of its class are on."""
    if (flags := txn.notified) and _CLASSES[event] in flags:
        bytes_max = min(_MESSAGE_BYTES, txn.store.value_bytes_max) - _HEADER_BYTES_MAX
        for batch in _batches(keys, bytes_max):
            message = KeyspaceEvent(flags, txn.database, event.encode(), batch)
            txn.buffer.messages.append((new_event_key(txn.store, txn.database), message.encode()))


def new_event_key(store: UserStore, database: int) -> bytes:
    """Returns an unused cluster key for an event of `database`."""
    name = EVENTS + secrets.token_hex(8).encode()
    if database in store.public_databases:
        return store.layout.channel(name)
    return store.layout.private_channel(database, name)


async def notify_if_new(txn: RedisTransaction, key: bytes) -> None:
    """Publishes `new` if `key` is absent. Call it before writing a key that the command's entry in
    the command table does not declare; declared keys need no call.
    """
    if b"n" in txn.notified and await txn.lookup(key) is None:
        notify(txn, "new", key)


def _batches(keys: Sequence[bytes], bytes_max: int) -> Iterator[Sequence[bytes]]:
    start = size = 0
    for index, key in enumerate(keys):
        size += len(key) + _KEY_OVERHEAD_BYTES
        if size > bytes_max and index > start:
            yield keys[start:index]
            start, size = index, len(key) + _KEY_OVERHEAD_BYTES
    if keys:
        yield keys[start:]
