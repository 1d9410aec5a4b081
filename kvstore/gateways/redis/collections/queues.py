"""The commands that push to and pop from the ends of lists."""

from functools import partial
from typing import Final

from kvstore.gateways.redis.collections.access import load, save
from kvstore.gateways.redis.collections.arguments import (
    KEYS_BEFORE_TIMEOUT,
    MultiPop,
    numkeys_spec,
    parse_choice,
    parse_multi_pop,
    pop_bounds,
)
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.core.command import TWO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_count, parse_timeout_s
from kvstore.gateways.redis.core.replies import NULL_ARRAY, Reply, wrong_arity
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify
from kvstore.gateways.redis.structures.structure import RedisList

group: Final = CommandGroup[RedisTransaction]("list", CommandFlag.WRITE)

_ENDS: Final = (b"LEFT", b"RIGHT")
_PUSHES: Final = ("lpush", "rpush")
"""The keyspace events, for each of the two ends."""
_POPS: Final = ("lpop", "rpop")


async def _push(
    txn: RedisTransaction, arguments: list[bytes], *, at_end: bool, must_exist: bool = False
) -> int:
    key, *new = arguments
    elements = await load(txn, key, RedisList)
    if must_exist and not elements:
        return 0
    position = len(elements) if at_end else 0
    await elements.tree.splice(position, position, new if at_end else new[::-1])
    await save_change(txn, elements, _PUSHES[at_end])
    return len(elements)


group.command("LPUSH", -3, CommandFlag.KEEPS_OPEN)(partial(_push, at_end=False))
group.command("RPUSH", -3, CommandFlag.KEEPS_OPEN)(partial(_push, at_end=True))
group.command("LPUSHX", -3)(partial(_push, at_end=False, must_exist=True))
group.command("RPUSHX", -3)(partial(_push, at_end=True, must_exist=True))


async def _pop_first(txn: RedisTransaction, pop: MultiPop) -> tuple[bytes, list[bytes]] | None:
    """Pops from the first list that exists, and returns its key and the elements."""
    for key in pop.keys:
        if elements := await load(txn, key, RedisList):
            start, stop = pop_bounds(len(elements), pop.amount, from_end=pop.from_end)
            popped = await elements.tree.slice(start, stop)
            if popped:
                await elements.tree.splice(start, stop)
                await save_change(txn, elements, _POPS[pop.from_end])
            return key, popped[::-1] if pop.from_end else popped
    return None


async def _pop(txn: RedisTransaction, arguments: list[bytes], *, from_end: bool) -> Reply:
    key, *count = arguments
    if len(count) > 1:
        raise wrong_arity("RPOP" if from_end else "LPOP")
    found = await _pop_first(txn, MultiPop([key], from_end, parse_count(count[0]) if count else 1))
    if count:
        return found[1] if found else NULL_ARRAY
    return found[1][0] if found else None


group.command("LPOP", -2)(partial(_pop, from_end=False))
group.command("RPOP", -2)(partial(_pop, from_end=True))


async def _blocking_pop(txn: RedisTransaction, arguments: list[bytes], *, from_end: bool) -> Reply:
    keys, timeout_s = arguments[:-1], parse_timeout_s(arguments[-1])
    found = await _pop_first(txn, MultiPop(keys, from_end, 1))
    return [found[0], *found[1]] if found else txn.block(keys, timeout_s)


group.command("BLPOP", -3, CommandFlag.BLOCKING, KEYS_BEFORE_TIMEOUT)(
    partial(_blocking_pop, from_end=False)
)
group.command("BRPOP", -3, CommandFlag.BLOCKING, KEYS_BEFORE_TIMEOUT)(
    partial(_blocking_pop, from_end=True)
)


@group.command("LMPOP", -4, keys=numkeys_spec(0))
async def _lmpop(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    found = await _pop_first(txn, parse_multi_pop(arguments, _ENDS))
    return [*found] if found else NULL_ARRAY


@group.command("BLMPOP", -5, CommandFlag.BLOCKING, numkeys_spec(1))
async def _blmpop(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    pop = parse_multi_pop(arguments[1:], _ENDS)
    timeout_s = parse_timeout_s(arguments[0])
    found = await _pop_first(txn, pop)
    return [*found] if found else txn.block(pop.keys, timeout_s)


async def _move(
    txn: RedisTransaction, source: bytes, destination: bytes, from_end: bool, to_end: bool
) -> bytes | None:
    elements = await load(txn, source, RedisList)
    if not elements:
        return None
    start, stop = pop_bounds(len(elements), 1, from_end=from_end)
    moved = await elements.tree.slice(start, stop)
    await elements.tree.splice(start, stop)
    notify(txn, _PUSHES[to_end], destination)
    # Do not save a list in the middle of a rotation: if it is empty, it would lose its TTL.
    if destination != source:
        await save_change(txn, elements, _POPS[from_end])
        elements = await load(txn, destination, RedisList)
    else:
        notify(txn, _POPS[from_end], source)
    position = len(elements) if to_end else 0
    await elements.tree.splice(position, position, moved)
    await save(txn, elements)
    return moved[0]


@group.command("LMOVE", 5, keys=TWO_KEYS)
async def _lmove(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    from_end, to_end = [parse_choice(word, _ENDS) for word in arguments[2:]]
    return await _move(txn, arguments[0], arguments[1], from_end, to_end)


@group.command("RPOPLPUSH", 3, keys=TWO_KEYS)
async def _rpoplpush(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _lmove(txn, [*arguments, b"RIGHT", b"LEFT"])


@group.command("BLMOVE", 6, CommandFlag.BLOCKING, TWO_KEYS)
async def _blmove(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    from_end, to_end = [parse_choice(word, _ENDS) for word in arguments[2:4]]
    timeout_s = parse_timeout_s(arguments[4])
    moved = await _move(txn, arguments[0], arguments[1], from_end, to_end)
    return txn.block(arguments[:1], timeout_s, otherwise=None) if moved is None else moved


@group.command("BRPOPLPUSH", 4, CommandFlag.BLOCKING, TWO_KEYS)
async def _brpoplpush(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    source, destination, timeout = arguments
    return await _blmove(txn, [source, destination, b"RIGHT", b"LEFT", timeout])
