"""The commands on single keys of any type."""

from typing import Final

from kvstore.gateways.redis.core.command import ALL_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.replies import Reply
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify

group: Final = CommandGroup[RedisTransaction]("generic")


@group.command("UNLINK", -2, CommandFlag.WRITE, ALL_KEYS)
@group.command("DEL", -2, CommandFlag.WRITE, ALL_KEYS)
async def _delete(txn: RedisTransaction, keys: list[bytes]) -> Reply:
    deleted = []
    for key in keys:
        if await txn.lookup(key) is not None:
            txn.delete(key)
            deleted.append(key)
    notify(txn, "del", *deleted)
    return len(deleted)


@group.command("TOUCH", -2, CommandFlag.READONLY, ALL_KEYS)
@group.command("EXISTS", -2, CommandFlag.READONLY, ALL_KEYS)
async def _exists(txn: RedisTransaction, keys: list[bytes]) -> Reply:
    return sum([await txn.lookup(key) is not None for key in keys])


@group.command("OBJECT REFCOUNT", 3, CommandFlag.READONLY, difference="Keys never share a value.")
async def _refcount(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return None if await txn.lookup(arguments[0]) is None else 1


@group.command("TYPE", 2, CommandFlag.READONLY)
async def _type(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    value = await txn.lookup(arguments[0])
    return "none" if value is None else value.kind.name.lower()
