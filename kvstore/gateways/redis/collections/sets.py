"""The commands on sets."""

from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Final

from kvstore.gateways.redis.collections import sampling
from kvstore.gateways.redis.collections.access import create, load
from kvstore.gateways.redis.collections.arguments import numkeys_spec, parse_numkeys
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.core.command import ALL_KEYS, TWO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.cursors import parse_cursor
from kvstore.gateways.redis.core.numbers import parse_count, parse_int
from kvstore.gateways.redis.core.replies import RedisError, Reply, SetReply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.maps import Item, RedisSet

group: Final = CommandGroup[RedisTransaction]("set")

_SORTED_INTEGERS_MAX: Final = 512

SetOperation = Callable[[list[RedisSet]], Awaitable[set[bytes]]]


def _names(items: Iterable[Item]) -> list[bytes]:
    return [member for member, _ in items]


def _in_reply_order(members: Collection[bytes]) -> list[bytes]:
    """Returns `members` as a list, sorted if they are a small set of integers. Redis does the same,
    and programs rely on that order.
    """
    try:
        is_small = len(members) <= _SORTED_INTEGERS_MAX
        return sorted(members, key=parse_int) if is_small else list(members)
    except RedisError:
        return list(members)


@group.command("SADD", -3, CommandFlag.WRITE | CommandFlag.KEEPS_OPEN)
async def _sadd(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], RedisSet)
    if added := await members.add_all(arguments[1:]):
        await save_change(txn, members, "sadd")
    return added


@group.command("SREM", -3, CommandFlag.WRITE)
async def _srem(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], RedisSet)
    if removed := await members.map.remove_all(arguments[1:]):
        await save_change(txn, members, "srem")
    return removed


@group.command("SMOVE", 4, CommandFlag.WRITE, TWO_KEYS)
async def _smove(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    source, destination, member = arguments
    members = await load(txn, source, RedisSet)
    if not members:
        return 0
    await load(txn, destination, RedisSet)
    if not await members.has(member):
        return 0
    if source != destination:
        await _srem(txn, [source, member])
        await _sadd(txn, [destination, member])
    return 1


@group.command("SPOP", -2, CommandFlag.WRITE)
async def _spop(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, *count = arguments
    if len(count) > 1:
        raise syntax_error()
    size = parse_count(count[0]) if count else 1
    members = await load(txn, key, RedisSet)
    if popped := await sampling.sample(members, size, _names):
        await members.map.remove_all(popped)
        await save_change(txn, members, "spop")
    return SetReply(_in_reply_order(popped)) if count else next(iter(popped), None)


@group.command("SRANDMEMBER", -2, CommandFlag.READONLY, difference=sampling.SAMPLE_DIFFERENCE)
async def _srandmember(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, *count = arguments
    if len(count) > 1:
        raise syntax_error()
    size = sampling.parse_signed(count[0]) if count else 1
    drawn = await sampling.sample(await load(txn, key, RedisSet), size, _names)
    return drawn if count else next(iter(drawn), None)


@group.command("SCARD", 2, CommandFlag.READONLY | CommandFlag.KEEPS_OPEN)
async def _scard(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return len(await load(txn, arguments[0], RedisSet))


@group.command("SISMEMBER", 3, CommandFlag.READONLY | CommandFlag.KEEPS_OPEN)
async def _sismember(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return int(await (await load(txn, arguments[0], RedisSet)).has(arguments[1]))


@group.command("SMISMEMBER", -3, CommandFlag.READONLY)
async def _smismember(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], RedisSet)
    found = dict(await members.map.find_all(arguments[1:]))
    return [int(member in found) for member in arguments[1:]]


@group.command("SSCAN", -3, CommandFlag.READONLY, difference=sampling.SCAN_DIFFERENCE)
async def _sscan(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    start = parse_cursor(arguments[1])
    cursor, items = await sampling.scan(
        await load(txn, arguments[0], RedisSet), start, arguments[2:]
    )
    return [cursor, _in_reply_order(_names(items))]


async def _union(sets: list[RedisSet]) -> set[bytes]:
    return {member for each in sets for member in await each.members()}


async def _intersection(sets: list[RedisSet]) -> set[bytes]:
    smallest, *others = sorted(sets, key=len)
    members = await smallest.members()
    for other in others:
        members = _names(await other.map.find_all(members))
    return set(members)


async def _difference(sets: list[RedisSet]) -> set[bytes]:
    members = set(await sets[0].members())
    for other in sets[1:]:
        members.difference_update(_names(await other.map.find_all(members)))
    return members


async def _combine(txn: RedisTransaction, keys: list[bytes], operation: SetOperation) -> set[bytes]:
    return await operation([await load(txn, key, RedisSet) for key in keys])


async def _reply(operation: SetOperation, txn: RedisTransaction, keys: list[bytes]) -> Reply:
    return SetReply(_in_reply_order(await _combine(txn, keys, operation)))


async def _store(
    event: str, operation: SetOperation, txn: RedisTransaction, keys: list[bytes]
) -> Reply:
    members = await _combine(txn, keys[1:], operation)
    destination = create(txn, keys[0], RedisSet)
    await destination.add_all(members)
    await save_change(txn, destination, event)
    return len(members)


group.command("SMEMBERS", 2, CommandFlag.READONLY)(partial(_reply, _union))
group.command("SUNION", -2, CommandFlag.READONLY, ALL_KEYS)(partial(_reply, _union))
group.command("SINTER", -2, CommandFlag.READONLY, ALL_KEYS)(partial(_reply, _intersection))
group.command("SDIFF", -2, CommandFlag.READONLY, ALL_KEYS)(partial(_reply, _difference))
group.command("SUNIONSTORE", -3, CommandFlag.WRITE, ALL_KEYS)(
    partial(_store, "sunionstore", _union)
)
group.command("SINTERSTORE", -3, CommandFlag.WRITE, ALL_KEYS)(
    partial(_store, "sinterstore", _intersection)
)
group.command("SDIFFSTORE", -3, CommandFlag.WRITE, ALL_KEYS)(
    partial(_store, "sdiffstore", _difference)
)


@group.command("SINTERCARD", -3, CommandFlag.READONLY, numkeys_spec(0))
async def _sintercard(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    after_keys = 1 + parse_numkeys(arguments[0])
    if after_keys > len(arguments):
        raise RedisError("ERR Number of keys can't be greater than number of args")
    limit = 0
    for index in range(after_keys, len(arguments), 2):
        if arguments[index].upper() != b"LIMIT" or index + 1 == len(arguments):
            raise syntax_error()
        limit = parse_count(arguments[index + 1], "ERR LIMIT can't be negative")
    count = len(await _combine(txn, arguments[1:after_keys], _intersection))
    return min(count, limit or count)
