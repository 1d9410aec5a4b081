"""The commands on sets."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import Final

from kvstore.redis.collections import sampling
from kvstore.redis.collections.access import create, load, save
from kvstore.redis.collections.arguments import counted_keys, parse_numkeys
from kvstore.redis.core.command import ALL_KEYS, TWO_KEYS, Flag, Group
from kvstore.redis.core.cursors import parse_cursor
from kvstore.redis.core.numbers import parse_count, parse_int
from kvstore.redis.core.replies import Members, RedisError, Reply, syntax_error
from kvstore.redis.core.transaction import Transaction
from kvstore.redis.structures.maps import Item, Set

group: Final = Group[Transaction]("set")

_SORTED_INTEGERS_MAX: Final = 512

Operation = Callable[[list[Set]], Awaitable[set[bytes]]]


def _names(items: Iterable[Item]) -> list[bytes]:
    return [member for member, _ in items]


def _listed(members: Collection[bytes]) -> list[bytes]:
    """Returns `members` as a list, sorted if they are a small set of integers. Redis does the same,
    and programs rely on that order.
    """
    try:
        is_small = len(members) <= _SORTED_INTEGERS_MAX
        return sorted(members, key=parse_int) if is_small else list(members)
    except RedisError:
        return list(members)


@group.command("SADD", -3, Flag.WRITE)
async def _sadd(txn: Transaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], Set)
    if added := await members.add_all(arguments[1:]):
        await save(txn, members)
    return added


@group.command("SREM", -3, Flag.WRITE)
async def _srem(txn: Transaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], Set)
    if removed := await members.map.remove_all(arguments[1:]):
        await save(txn, members)
    return removed


@group.command("SMOVE", 4, Flag.WRITE, TWO_KEYS)
async def _smove(txn: Transaction, arguments: list[bytes]) -> Reply:
    source, destination, member = arguments
    members = await load(txn, source, Set)
    if not members:
        return 0
    await load(txn, destination, Set)
    if not await members.has(member):
        return 0
    if source != destination:
        await _srem(txn, [source, member])
        await _sadd(txn, [destination, member])
    return 1


@group.command("SPOP", -2, Flag.WRITE)
async def _spop(txn: Transaction, arguments: list[bytes]) -> Reply:
    key, *count = arguments
    if len(count) > 1:
        raise syntax_error()
    size = parse_count(count[0]) if count else 1
    members = await load(txn, key, Set)
    if popped := await sampling.sample(members, size, _names):
        await members.map.remove_all(popped)
        await save(txn, members)
    return Members(_listed(popped)) if count else next(iter(popped), None)


@group.command("SRANDMEMBER", -2, Flag.READONLY, difference=sampling.SAMPLE_DIFFERENCE)
async def _srandmember(txn: Transaction, arguments: list[bytes]) -> Reply:
    key, *count = arguments
    if len(count) > 1:
        raise syntax_error()
    size = sampling.parse_signed(count[0]) if count else 1
    drawn = await sampling.sample(await load(txn, key, Set), size, _names)
    return drawn if count else next(iter(drawn), None)


@group.command("SCARD", 2, Flag.READONLY)
async def _scard(txn: Transaction, arguments: list[bytes]) -> Reply:
    return len(await load(txn, arguments[0], Set))


@group.command("SISMEMBER", 3, Flag.READONLY)
async def _sismember(txn: Transaction, arguments: list[bytes]) -> Reply:
    return int(await (await load(txn, arguments[0], Set)).has(arguments[1]))


@group.command("SMISMEMBER", -3, Flag.READONLY)
async def _smismember(txn: Transaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], Set)
    found = dict(await members.map.find_all(arguments[1:]))
    return [int(member in found) for member in arguments[1:]]


@group.command("SSCAN", -3, Flag.READONLY, difference=sampling.SCAN_DIFFERENCE)
async def _sscan(txn: Transaction, arguments: list[bytes]) -> Reply:
    start = parse_cursor(arguments[1])
    cursor, items = await sampling.scan(await load(txn, arguments[0], Set), start, arguments[2:])
    return [cursor, _listed(_names(items))]


async def _union(sets: list[Set]) -> set[bytes]:
    return {member for each in sets for member in await each.members()}


async def _intersection(sets: list[Set]) -> set[bytes]:
    smallest, *others = sorted(sets, key=len)
    members = await smallest.members()
    for other in others:
        members = _names(await other.map.find_all(members))
    return set(members)


async def _difference(sets: list[Set]) -> set[bytes]:
    members = set(await sets[0].members())
    for other in sets[1:]:
        members.difference_update(_names(await other.map.find_all(members)))
    return members


async def _combined(txn: Transaction, keys: list[bytes], operation: Operation) -> set[bytes]:
    return await operation([await load(txn, key, Set) for key in keys])


async def _reply(operation: Operation, txn: Transaction, keys: list[bytes]) -> Reply:
    return Members(_listed(await _combined(txn, keys, operation)))


async def _store(operation: Operation, txn: Transaction, keys: list[bytes]) -> Reply:
    members = await _combined(txn, keys[1:], operation)
    destination = create(txn, keys[0], Set)
    await destination.add_all(members)
    await save(txn, destination)
    return len(members)


group.command("SMEMBERS", 2, Flag.READONLY)(partial(_reply, _union))
group.command("SUNION", -2, Flag.READONLY, ALL_KEYS)(partial(_reply, _union))
group.command("SINTER", -2, Flag.READONLY, ALL_KEYS)(partial(_reply, _intersection))
group.command("SDIFF", -2, Flag.READONLY, ALL_KEYS)(partial(_reply, _difference))
group.command("SUNIONSTORE", -3, Flag.WRITE, ALL_KEYS)(partial(_store, _union))
group.command("SINTERSTORE", -3, Flag.WRITE, ALL_KEYS)(partial(_store, _intersection))
group.command("SDIFFSTORE", -3, Flag.WRITE, ALL_KEYS)(partial(_store, _difference))


@group.command("SINTERCARD", -3, Flag.READONLY, counted_keys(0))
async def _sintercard(txn: Transaction, arguments: list[bytes]) -> Reply:
    after_keys = 1 + parse_numkeys(arguments[0])
    if after_keys > len(arguments):
        raise RedisError("ERR Number of keys can't be greater than number of args")
    limit = 0
    for index in range(after_keys, len(arguments), 2):
        if arguments[index].upper() != b"LIMIT" or index + 1 == len(arguments):
            raise syntax_error()
        limit = parse_count(arguments[index + 1], "ERR LIMIT can't be negative")
    count = len(await _combined(txn, arguments[1:after_keys], _intersection))
    return min(count, limit or count)
