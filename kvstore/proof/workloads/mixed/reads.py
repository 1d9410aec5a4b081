"""Reads at every level, scans and backups."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from typing import Final

from kvstore.client import Consistency, Stale
from kvstore.client.consistency import Level
from kvstore.codec.backup import SectionStart, decode_rows
from kvstore.codec.record import Record, decode_record
from kvstore.proof.judge.call import Access, Action, Call, Feature, Scope
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.space import tag_of

_STALENESS_S: Final = (0.0, 0.05, 1.0)
_REPEATS_MAX: Final = 8
_PAUSES_S_MEAN: Final = (0.001, 0.005, 0.02)


def draw_level(actor: Actor) -> Level:
    """Draws one of the enabled consistency levels."""
    if actor.uses(Feature.SESSION_READ, 0.3):
        return Consistency.SESSION
    return _stale(actor) if actor.uses(Feature.STALE_READ, 0.3) else Consistency.LINEARIZABLE


def _stale(actor: Actor) -> Stale:
    return Stale(actor.random.choice(_STALENESS_S))


def _call_at(level: Level, *features: Feature) -> Call:
    if isinstance(level, Stale):
        staleness_s = level.max_staleness_s
        return Call((*features, Feature.STALE_READ), scope=Scope.KEY, staleness_s=staleness_s)
    if level == Consistency.SESSION:
        return Call((*features, Feature.SESSION_READ), scope=Scope.KEY, is_session_read=True)
    return Call(features or (Feature.GET,), scope=Scope.KEY)


async def read_key(actor: Actor, *also: Feature, level: Level = Consistency.LINEARIZABLE) -> None:
    """Reads the actor's key with `get`, `read` or `get_many_records`, chosen at random.

    The call is recorded as also using `extra_features`.
    """
    client, key, way = actor.client, actor.key, actor.random.random()
    if level != Consistency.LINEARIZABLE and client.near_cache_status() is not None:
        also = (*also, Feature.NEAR_CACHE)
    call = _call_at(level, *also)
    with actor.calling(call):
        if way < 0.3:
            call.accesses = [Access(Action.GET, key, await client.get(key, consistency=level))]
        elif way < 0.7:
            answer = await client.read(key, consistency=level)
            call.accesses = actor.found([key], {key: answer.record})
            call.revisions = {answer.receipt.partition: answer.receipt.revision}
        else:
            keys = actor.some_keys(3)
            call.accesses = actor.found(
                keys, await client.get_many_records(keys, consistency=level)
            )


async def read_in_session(actor: Actor) -> None:
    """Reads the actor's key at session level."""
    await read_key(actor, level=Consistency.SESSION)


async def read_stale(actor: Actor) -> None:
    """Reads the actor's key with a bound on staleness."""
    await read_key(actor, level=_stale(actor))


async def read_repeatedly(actor: Actor) -> None:
    """Reads the actor's key repeatedly, which fills a near cache and then hits it."""
    random = actor.random
    pause_s_mean = random.choice(_PAUSES_S_MEAN)
    for _ in range(random.randint(2, _REPEATS_MAX)):
        await read_key(
            actor, level=Consistency.SESSION if random.random() < 0.5 else draw_level(actor)
        )
        await asyncio.sleep(random.expovariate(1 / pause_s_mean))


def draw_prefix(actor: Actor) -> bytes:
    """Draws a prefix of the actor's key: either its hash tag's prefix, or that of all keys."""
    return tag_of(actor.key) if actor.random.random() < 0.6 else actor.space.prefix


async def scan(actor: Actor, *, consistent: bool = False) -> None:
    """Scans a range that contains the actor's key."""
    prefix, reverse = draw_prefix(actor), actor.random.random() < 0.3
    level = Consistency.LINEARIZABLE if consistent else draw_level(actor)
    call = _call_at(level, Feature.SCAN)
    if consistent:
        call = Call((Feature.CONSISTENT_SCAN,), scope=Scope.PARTITION)
    entries = actor.client.scan_records(
        prefix=prefix, reverse=reverse, consistent=consistent, consistency=level
    )
    with actor.calling(call):
        async with aclosing(entries):
            rows = [row async for row in entries]
            call.revisions = dict(entries.revisions) if consistent else {}
        keys = [key for key, _record in rows]
        if keys != sorted(set(keys), reverse=reverse):
            raise Violation("scans", f"a scan gave keys twice or out of order: {keys}")
        call.accesses = actor.found(actor.space.under(prefix), dict(rows))


async def back_up(actor: Actor) -> None:
    """Reads a backup of the partition of the actor's key."""
    space, partition = actor.space, actor.space.partition_of(actor.key)
    call = Call((Feature.BACKUP,), scope=Scope.PARTITION)
    records: dict[bytes, Record] = {}
    with actor.calling(call):
        async with aclosing(actor.client.backup(partition)) as events:
            async for event in events:
                if isinstance(event, SectionStart):
                    call.revisions, records = {partition: event.revision}, {}
                elif isinstance(event, bytes):
                    for key, stored in zip(*decode_rows(event), strict=True):
                        if key.startswith(space.prefix):
                            records[key] = decode_record(stored)
        keys = [key for key in space.keys if space.partition_of(key) == partition]
        call.accesses = actor.found(keys, records)
