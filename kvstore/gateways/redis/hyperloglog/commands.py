"""PFADD, PFCOUNT and PFMERGE."""

import asyncio
from typing import Final

from kvstore.gateways.redis.core.command import ALL_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import INT_MAX
from kvstore.gateways.redis.core.replies import OK, Reply
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.hyperloglog import sketch
from kvstore.gateways.redis.hyperloglog.encoding import HyperLogLog, decode
from kvstore.gateways.redis.notifications.events import notify

group: Final = CommandGroup[RedisTransaction]("hyperloglog")

_BYTES_PER_TURN: Final = 32 << 10
"""Hashing or decoding this much takes milliseconds, so other connections then get a turn."""
_ELEMENT_OVERHEAD_BYTES: Final = 16


@group.command("PFADD", -2, CommandFlag.WRITE)
async def _pfadd(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, *elements = arguments
    stored = await txn.get(key, ValueType.STRING)
    counter = HyperLogLog() if stored is None else decode(stored)
    has_changed, work = stored is None, 0
    for element in elements:
        has_changed |= sketch.add(counter.registers, element)
        if (work := work + len(element) + _ELEMENT_OVERHEAD_BYTES) > _BYTES_PER_TURN:
            work = 0
            await asyncio.sleep(0)
    if has_changed:
        await txn.put(key, ValueType.STRING, counter.encode())
        notify(txn, "pfadd", key)
    return int(has_changed)


async def _union(txn: RedisTransaction, keys: list[bytes]) -> HyperLogLog:
    """Returns the union of `keys`, with the cached count of the first key."""
    union, work = HyperLogLog(), 0
    for index, key in enumerate(keys):
        if (stored := await txn.get(key, ValueType.STRING)) is None:
            continue
        counter = decode(stored)
        union.registers = sketch.union(union.registers, counter.registers)
        union.is_dense |= counter.is_dense
        if not index:
            union.cache = counter.cache
        if (work := work + len(stored) + sketch.REGISTERS // 8) > _BYTES_PER_TURN:
            work = 0
            await asyncio.sleep(0)
    return union


@group.command(
    "PFCOUNT", -2, CommandFlag.READONLY, ALL_KEYS, "Only reads: it caches no count in the string."
)
async def _pfcount(txn: RedisTransaction, keys: list[bytes]) -> Reply:
    union = await _union(txn, keys)
    if len(keys) == 1 and union.cached_count is not None:
        return union.cached_count
    return round(min(sketch.estimate(union.registers), INT_MAX))


@group.command("PFMERGE", -2, CommandFlag.WRITE, ALL_KEYS)
async def _pfmerge(txn: RedisTransaction, keys: list[bytes]) -> Reply:
    await txn.put(keys[0], ValueType.STRING, (await _union(txn, keys)).encode())
    notify(txn, "pfadd", keys[0])
    return OK
