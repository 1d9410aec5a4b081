"""The commands on single keys of any type."""

from __future__ import annotations

from typing import Final

from kvstore.redis.core.command import ALL_KEYS, Flag, Group
from kvstore.redis.core.replies import Reply
from kvstore.redis.core.transaction import Transaction

group: Final = Group[Transaction]("generic")


@group.command("UNLINK", -2, Flag.WRITE, ALL_KEYS)
@group.command("DEL", -2, Flag.WRITE, ALL_KEYS)
async def _delete(txn: Transaction, keys: list[bytes]) -> Reply:
    deleted = 0
    for key in keys:
        if await txn.lookup(key) is not None:
            txn.delete(key)
            deleted += 1
    return deleted


@group.command("TOUCH", -2, Flag.READONLY, ALL_KEYS)
@group.command("EXISTS", -2, Flag.READONLY, ALL_KEYS)
async def _exists(txn: Transaction, keys: list[bytes]) -> Reply:
    return sum([await txn.lookup(key) is not None for key in keys])


@group.command("OBJECT REFCOUNT", 3, Flag.READONLY, difference="Keys never share a value.")
async def _refcount(txn: Transaction, arguments: list[bytes]) -> Reply:
    return None if await txn.lookup(arguments[0]) is None else 1


@group.command("TYPE", 2, Flag.READONLY)
async def _type(txn: Transaction, arguments: list[bytes]) -> Reply:
    value = await txn.lookup(arguments[0])
    return "none" if value is None else value.kind.name.lower()
