"""The mixed workload's reads at every consistency level, and its scans and backups."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from typing import Final

from kvstore.client import Consistency, Stale
from kvstore.client.consistency import Level
from kvstore.codec.backup import SectionStart, decode_rows
from kvstore.codec.record import Record, decode_record
from kvstore.proof.judge.call import AccessAction, AtomicScope, Feature, KeyAccess, MixedCall
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.state import tag_prefix

_STALENESS_S: Final = (0.0, 0.05, 1.0)
_REPEATS_MAX: Final = 8
_PAUSES_S_MEAN: Final = (0.001, 0.005, 0.02)


def draw_consistency(actor: Actor) -> Level:
    """Draws one of the enabled consistency levels."""
    if actor.draw_feature(Feature.SESSION_READ, 0.3):
        return Consistency.SESSION
    return (
        _draw_staleness(actor)
        if actor.draw_feature(Feature.STALE_READ, 0.3)
        else Consistency.LINEARIZABLE
    )


def _draw_staleness(actor: Actor) -> Stale:
    return Stale(actor.random.choice(_STALENESS_S))


def _new_read_call(level: Level, *features: Feature) -> MixedCall:
    if isinstance(level, Stale):
        staleness_s = level.max_staleness_s
        return MixedCall(
            (*features, Feature.STALE_READ), scope=AtomicScope.KEY, staleness_s=staleness_s
        )
    if level == Consistency.SESSION:
        return MixedCall(
            (*features, Feature.SESSION_READ), scope=AtomicScope.KEY, is_session_read=True
        )
    return MixedCall(features or (Feature.GET,), scope=AtomicScope.KEY)


async def read_key(
    actor: Actor, *extra_features: Feature, level: Level = Consistency.LINEARIZABLE
) -> None:
    """Reads the actor's key with `get`, `read` or `get_many_records`, chosen at random.

    The call is recorded as also using `extra_features`.
    """
    client, key, draw = actor.client, actor.key, actor.random.random()
    if level != Consistency.LINEARIZABLE and client.near_cache_status() is not None:
        extra_features = (*extra_features, Feature.NEAR_CACHE)
    call = _new_read_call(level, *extra_features)
    with actor.recording(call):
        if draw < 0.3:
            call.accesses = [
                KeyAccess(AccessAction.GET, key, await client.get(key, consistency=level))
            ]
        elif draw < 0.7:
            result = await client.read(key, consistency=level)
            call.accesses = actor.record_reads([key], {key: result.record})
            call.revisions = {result.receipt.partition: result.receipt.revision}
        else:
            keys = actor.draw_keys(3)
            call.accesses = actor.record_reads(
                keys, await client.get_many_records(keys, consistency=level)
            )


async def read_in_session(actor: Actor) -> None:
    """Reads the actor's key at session level."""
    await read_key(actor, level=Consistency.SESSION)


async def read_stale(actor: Actor) -> None:
    """Reads the actor's key with a bound on staleness."""
    await read_key(actor, level=_draw_staleness(actor))


async def read_repeatedly(actor: Actor) -> None:
    """Reads the actor's key repeatedly, which fills a near cache and then hits it."""
    random = actor.random
    pause_s_mean = random.choice(_PAUSES_S_MEAN)
    for _ in range(random.randint(2, _REPEATS_MAX)):
        await read_key(
            actor, level=Consistency.SESSION if random.random() < 0.5 else draw_consistency(actor)
        )
        await asyncio.sleep(random.expovariate(1 / pause_s_mean))


def draw_prefix(actor: Actor) -> bytes:
    """Draws a prefix of the actor's key: either its hash tag's prefix, or that of all keys."""
    return tag_prefix(actor.key) if actor.random.random() < 0.6 else actor.shared.prefix


async def scan(actor: Actor, *, consistent: bool = False) -> None:
    """Scans a range that contains the actor's key."""
    prefix, reverse = draw_prefix(actor), actor.random.random() < 0.3
    level = Consistency.LINEARIZABLE if consistent else draw_consistency(actor)
    call = _new_read_call(level, Feature.SCAN)
    if consistent:
        call = MixedCall((Feature.CONSISTENT_SCAN,), scope=AtomicScope.PARTITION)
    entries = actor.client.scan_records(
        prefix=prefix, reverse=reverse, consistent=consistent, consistency=level
    )
    with actor.recording(call):
        async with aclosing(entries):
            rows = [row async for row in entries]
            call.revisions = dict(entries.revisions) if consistent else {}
        keys = [key for key, _record in rows]
        if keys != sorted(set(keys), reverse=reverse):
            raise Violation("scans", f"a scan gave keys twice or out of order: {keys}")
        call.accesses = actor.record_reads(actor.shared.keys_under(prefix), dict(rows))


async def back_up(actor: Actor) -> None:
    """Reads a backup of the partition of the actor's key."""
    shared, partition = actor.shared, actor.shared.partition_of(actor.key)
    call = MixedCall((Feature.BACKUP,), scope=AtomicScope.PARTITION)
    records: dict[bytes, Record] = {}
    with actor.recording(call):
        async with aclosing(actor.client.backup(partition)) as events:
            async for event in events:
                if isinstance(event, SectionStart):
                    call.revisions, records = {partition: event.revision}, {}
                elif isinstance(event, bytes):
                    for key, stored in zip(*decode_rows(event), strict=True):
                        if key.startswith(shared.prefix):
                            records[key] = decode_record(stored)
        keys = [key for key in shared.keys if shared.partition_of(key) == partition]
        call.accesses = actor.record_reads(keys, records)
