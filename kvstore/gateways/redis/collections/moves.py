"""The commands that rename, copy or move a value of any type, with its pages and its TTL."""

from typing import Final

from kvstore.gateways.redis.collections.access import root_location
from kvstore.gateways.redis.core.command import TWO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import parse_database
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify, notify_if_new

group: Final = CommandGroup[RedisTransaction]("generic", CommandFlag.WRITE)

_COPY_DIFFERENCE: Final = "The time grows with the size of a collection, which may be 128 MiB."


async def _rename(txn: RedisTransaction, source: bytes, target: bytes, *, replaces: bool) -> int:
    value = await txn.lookup(source)
    if value is None:
        raise RedisError("ERR no such key")
    if source == target or (not replaces and await txn.lookup(target) is not None):
        return 0
    if value.kind is not ValueType.STRING:
        txn.buffer.pages.rename(
            value.payload, root_location(txn, source), root_location(txn, target)
        )
    await txn.put(target, value.kind, value.payload, await txn.ttl_ms(source))
    txn.delete(source)
    notify(txn, "rename_from", source)
    notify(txn, "rename_to", target)
    return 1


@group.command("RENAME", 3, keys=TWO_KEYS)
async def _rename_always(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    await _rename(txn, *arguments, replaces=True)
    return OK


@group.command("RENAMENX", 3, keys=TWO_KEYS)
async def _rename_if_free(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _rename(txn, *arguments, replaces=False)


async def _copy(
    txn: RedisTransaction, source: bytes, database: int, target: bytes, *, replaces: bool
) -> int:
    if (database, target) == (txn.database, source):
        raise RedisError("ERR source and destination objects are the same")
    target_txn = txn.in_database(database)
    value = await txn.lookup(source)
    if value is None or (not replaces and await target_txn.lookup(target) is not None):
        return 0
    payload = value.payload
    if value.kind is not ValueType.STRING:
        payload = await txn.buffer.pages.copy(
            payload, root_location(txn, source), root_location(target_txn, target)
        )
    if database != txn.database:
        await notify_if_new(target_txn, target)
    await target_txn.put(target, value.kind, payload, await txn.ttl_ms(source))
    return 1


@group.command("COPY", -3, keys=TWO_KEYS, difference=_COPY_DIFFERENCE)
async def _copy_command(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    database, replaces = txn.database, False
    options = iter(arguments[2:])
    for option in options:
        if option.upper() == b"REPLACE":
            replaces = True
        elif option.upper() == b"DB" and (number := next(options, None)) is not None:
            database = parse_database(number, txn.store.layout)
        else:
            raise syntax_error()
    if copied := await _copy(txn, arguments[0], database, arguments[1], replaces=replaces):
        notify(txn.in_database(database), "copy_to", arguments[1])
    return copied


@group.command("MOVE", 3, difference=_COPY_DIFFERENCE)
async def _move(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, database = arguments[0], parse_database(arguments[1], txn.store.layout)
    if moved := await _copy(txn, key, database, key, replaces=False):
        txn.delete(key)
        notify(txn, "move_from", key)
        notify(txn.in_database(database), "move_to", key)
    return moved
