"""The commands on hashes."""

from fractions import Fraction
from typing import Final

from kvstore.gateways.redis.collections import sampling
from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.cursors import parse_cursor
from kvstore.gateways.redis.core.numbers import (
    add_ints,
    add_long_doubles,
    parse_int,
    parse_long_double,
)
from kvstore.gateways.redis.core.replies import OK, PairsReply, RedisError, Reply, wrong_arity
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.maps import Item, RedisHash

group: Final = CommandGroup[RedisTransaction]("hash")


async def _set_fields(txn: RedisTransaction, arguments: list[bytes], command: str) -> int:
    if len(arguments) % 2 == 0:
        raise wrong_arity(command)
    fields = await load(txn, arguments[0], RedisHash)
    added = await fields.update(dict(zip(arguments[1::2], arguments[2::2], strict=True)))
    await save_change(txn, fields, "hset")
    return added


@group.command("HSET", -4, CommandFlag.WRITE | CommandFlag.KEEPS_OPEN)
async def _hset(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _set_fields(txn, arguments, "HSET")


@group.command("HMSET", -4, CommandFlag.WRITE | CommandFlag.KEEPS_OPEN)
async def _hmset(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    await _set_fields(txn, arguments, "HMSET")
    return OK


@group.command("HSETNX", 4, CommandFlag.WRITE | CommandFlag.KEEPS_OPEN)
async def _hsetnx(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    if await _get(txn, arguments) is not None:
        return 0
    return await _set_fields(txn, arguments, "HSETNX")


@group.command("HINCRBY", 4, CommandFlag.WRITE | CommandFlag.KEEPS_OPEN)
async def _hincrby(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, field, increment = arguments[0], arguments[1], parse_int(arguments[2])
    fields = await load(txn, key, RedisHash)
    old = await fields.get(field)
    number = 0 if old is None else parse_int(old, "ERR hash value is not an integer")
    number = add_ints(number, increment)
    await fields.update({field: b"%d" % number})
    await save_change(txn, fields, "hincrby")
    return number


@group.command("HINCRBYFLOAT", 4, CommandFlag.WRITE)
async def _hincrbyfloat(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, field, increment = arguments[0], arguments[1], parse_long_double(arguments[2])
    if isinstance(increment, float):
        raise RedisError("ERR value is NaN or Infinity")
    fields = await load(txn, key, RedisHash)
    old = await fields.get(field)
    number = Fraction() if old is None else parse_long_double(old, "ERR hash value is not a float")
    total = add_long_doubles(number, increment)
    await fields.update({field: total})
    await save_change(txn, fields, "hincrbyfloat")
    return total


@group.command("HDEL", -3, CommandFlag.WRITE)
async def _hdel(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    fields = await load(txn, arguments[0], RedisHash)
    if removed := await fields.map.remove_all(arguments[1:]):
        await save_change(txn, fields, "hdel")
    return removed


@group.command("HGET", 3, CommandFlag.READONLY | CommandFlag.KEEPS_OPEN)
async def _hget(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _get(txn, arguments)


async def _get(txn: RedisTransaction, arguments: list[bytes]) -> bytes | None:
    return await (await load(txn, arguments[0], RedisHash)).get(arguments[1])


@group.command("HEXISTS", 3, CommandFlag.READONLY | CommandFlag.KEEPS_OPEN)
async def _hexists(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return int(await _get(txn, arguments) is not None)


@group.command("HSTRLEN", 3, CommandFlag.READONLY)
async def _hstrlen(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return len(await _get(txn, arguments) or b"")


@group.command("HMGET", -3, CommandFlag.READONLY)
async def _hmget(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    fields = await load(txn, arguments[0], RedisHash)
    found = dict(RedisHash.decode_items(await fields.map.find_all(arguments[1:])))
    return [found.get(field) for field in arguments[1:]]


@group.command("HLEN", 2, CommandFlag.READONLY | CommandFlag.KEEPS_OPEN)
async def _hlen(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return len(await load(txn, arguments[0], RedisHash))


async def _items(txn: RedisTransaction, key: bytes) -> list[Item]:
    return RedisHash.in_insertion_order(await (await load(txn, key, RedisHash)).map.items())


@group.command("HGETALL", 2, CommandFlag.READONLY)
async def _hgetall(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return dict(await _items(txn, arguments[0]))


@group.command("HKEYS", 2, CommandFlag.READONLY)
async def _hkeys(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return [field for field, _ in await _items(txn, arguments[0])]


@group.command("HVALS", 2, CommandFlag.READONLY)
async def _hvals(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return [value for _, value in await _items(txn, arguments[0])]


@group.command("HRANDFIELD", -2, CommandFlag.READONLY, difference=sampling.SAMPLE_DIFFERENCE)
async def _hrandfield(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, *options = arguments
    size, with_values = sampling.parse_sample(options or [b"1"], b"WITHVALUES")
    items = await sampling.sample(await load(txn, key, RedisHash), size, RedisHash.decode_items)
    if not options:
        return items[0][0] if items else None
    return PairsReply(items) if with_values else [field for field, _ in items]


@group.command("HSCAN", -3, CommandFlag.READONLY, difference=sampling.SCAN_DIFFERENCE)
async def _hscan(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    start = parse_cursor(arguments[1])
    cursor, items = await sampling.scan(
        await load(txn, arguments[0], RedisHash), start, arguments[2:]
    )
    return [cursor, [each for item in RedisHash.in_insertion_order(items) for each in item]]
