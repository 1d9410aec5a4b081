"""The mixed workload's reads at every consistency level, and its scans and backups."""

import asyncio
from contextlib import aclosing, suppress
from typing import Any, Final

from kvstore import Consistency, Receipt, Stale
from kvstore.client.consistency import Level
from kvstore.codec.backup import SectionStart, decode_rows
from kvstore.codec.record import Record, decode_record
from kvstore.errors import DeadlineExceeded
from kvstore.proof.judge.call import AccessAction, AtomicScope, Feature, KeyAccess, MixedCall
from kvstore.proof.judge.finding import Violation
from kvstore.proof.workloads.mixed.actor import Actor
from kvstore.proof.workloads.mixed.state import tag_prefix

_STALENESS_S: Final = (0.0, 0.05, 1.0)
_WAIT_S: Final = 0.1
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


def new_read_call(level: Level, *features: Feature) -> MixedCall:
    """Returns a call that reads each of its keys at `level`."""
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
    """Reads the actor's key with a random one of the client's methods.

    The call is recorded as also using `extra_features`.
    """
    client, key, draw = actor.client, actor.key, actor.random.random()
    if level != Consistency.LINEARIZABLE and client.near_cache_status() is not None:
        extra_features = (*extra_features, Feature.NEAR_CACHE)
    call = new_read_call(level, *extra_features)
    with actor.recording(call):
        if draw < 0.1:
            call.accesses = [existence_read(key, await client.exists(key, consistency=level))]
        elif draw < 0.2:
            keys = actor.draw_keys(3)
            values = await client.get_many(keys, consistency=level)
            call.accesses = [KeyAccess(AccessAction.GET, each, values.get(each)) for each in keys]
        elif draw < 0.3:
            record = await client.get_record(key, consistency=level)
            call.accesses = actor.record_reads([key], {key: record})
        elif draw < 0.45:
            call.accesses = [
                KeyAccess(AccessAction.GET, key, await client.get(key, consistency=level))
            ]
        elif draw < 0.75:
            result = await client.read(key, consistency=level)
            call.accesses = actor.record_reads([key], {key: result.record})
            call.revisions = {result.receipt.partition: result.receipt.revision}
        else:
            keys = actor.draw_keys(3)
            call.accesses = actor.record_reads(
                keys, await client.get_many_records(keys, consistency=level)
            )


def existence_read(key: bytes, exists: bool) -> KeyAccess:
    """Returns the history's read for a call that has learned only whether `key` exists."""
    return KeyAccess(AccessAction.INSPECT, key, result=int(exists))


def ttl_read(key: bytes, left_s: float | None) -> KeyAccess:
    """Returns the history's read for the result of `ttl`."""
    read = existence_read(key, left_s != 0)
    read.has_ttl, read.left_s = bool(left_s), left_s or None
    return read


async def read_ttl(actor: Actor) -> None:
    """Reads the remaining TTL of the actor's key."""
    call = MixedCall((Feature.TTL,))
    with actor.recording(call):
        call.accesses = [ttl_read(actor.key, await actor.client.ttl(actor.key))]


async def wait_for_change(actor: Actor) -> None:
    """Waits briefly until the actor's key differs from what the actor has last read."""
    key, call = actor.key, MixedCall((Feature.WATCH,))
    known = actor.last_reads[key].revision if key in actor.last_reads else 0
    with actor.recording(call), suppress(DeadlineExceeded):
        record = await actor.client.wait_for(key, "changed", revision=known, timeout_s=_WAIT_S)
        if record is not None and record.mod_revision == known:
            raise Violation("watches", f"wait_for has returned {key!r} unchanged")
        call.accesses = actor.record_reads([key], {key: record})


async def read_with_token(actor: Actor) -> None:
    """Continues the session on a new client for one read, and then takes the session back."""
    call, keys = new_read_call(Consistency.SESSION), actor.draw_keys(3)
    with actor.recording(call):
        async with actor.session.on_new_client() as other:
            await other.client.merge_token(actor.client.token())
            records = await other.client.get_many_records(keys, consistency=Consistency.SESSION)
            await actor.client.merge_token(other.client.token())
        call.accesses = actor.record_reads(keys, records)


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


async def scan(actor: Actor, *, consistent: bool = False, needs_records: bool = False) -> None:
    """Scans a range that contains the actor's key."""
    prefix, reverse = draw_prefix(actor), actor.random.random() < 0.3
    level = Consistency.LINEARIZABLE if consistent else draw_consistency(actor)
    call = new_read_call(level, Feature.SCAN)
    if consistent:
        call = MixedCall((Feature.CONSISTENT_SCAN,), scope=AtomicScope.PARTITION)
    client, receipts = actor.client, list[Receipt]()
    method: Any = actor.random.choice(
        (client.scan_records, client.scan_records, client.scan, client.scan_keys)
    )
    method = client.scan_records if needs_records else method
    # A pattern that all keys match.
    match = b"*?" if reverse else None
    entries = method(
        prefix=prefix,
        match=match,
        reverse=reverse,
        consistent=consistent,
        consistency=level,
        receipts=receipts,
    )
    with actor.recording(call):
        async with aclosing(entries):
            rows = [(row, None) if isinstance(row, bytes) else row async for row in entries]
            call.revisions = dict(entries.revisions) if consistent else {}
        check_order([key for key, _ in rows], reverse=reverse)
        if call.is_linearizable and len({each.partition for each in receipts}) == len(receipts):
            call.scope = AtomicScope.PARTITION  # each page shows one moment
        found = dict(rows)
        keys = list(dict.fromkeys([*actor.shared.keys_under(prefix), *found]))
        if method == client.scan_keys:
            call.accesses = [existence_read(key, key in found) for key in keys]
        elif method == client.scan:
            call.accesses = [KeyAccess(AccessAction.GET, key, found.get(key)) for key in keys]
        else:
            call.accesses = actor.record_reads(keys, found)


def check_order(keys: list[bytes], *, reverse: bool) -> None:
    """Raises Violation unless a scan has listed each of `keys` once, and in order."""
    if keys != sorted(set(keys), reverse=reverse):
        raise Violation("scans", f"a scan gave keys twice or out of order: {keys}")


def new_count_call(actor: Actor, prefix: bytes) -> MixedCall:
    """Returns a call that counts the keys with `prefix`."""
    counted = [KeyAccess(AccessAction.INSPECT, key) for key in actor.shared.keys_under(prefix)]
    return MixedCall((Feature.SCAN,), counted, AtomicScope.KEY)


async def count(actor: Actor) -> None:
    """Counts the keys of a range that contains the actor's key."""
    prefix = draw_prefix(actor)
    call = new_count_call(actor, prefix)
    with actor.recording(call):
        call.count = await actor.client.count(prefix=prefix)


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
