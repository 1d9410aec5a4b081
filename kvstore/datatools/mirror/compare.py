"""Compares the keys of a mirror's source and target, while the mirror may be running.

A key may differ only because the mirror lags, so it is reread for a while before being reported.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Final

from kvstore import AsyncClient
from kvstore.datatools.bulk.pairs import KeyPair, Tally, diff, difference
from kvstore.datatools.bulk.rows import is_state_key
from kvstore.datatools.mirror.sides import label_errors, labelled, require_distinct

DIFFERENCES_MAX: Final = 10_000
"""The most differing keys that are remembered and read again."""
_REREAD_BATCH_KEYS: Final = 100
_REREAD_INTERVAL_S: Final = 0.1


@dataclass(slots=True)
class MirrorComparison:
    """The result of comparing a mirror's source and target: which keys differ, and how."""

    keys: int = 0
    """How many keys the source had."""
    differences: dict[bytes, str] = field(default_factory=dict)
    """How each key differs, for up to DIFFERENCES_MAX keys. Empty if the clusters are equal."""
    unlisted: int = 0
    """How many further keys differed, and were not read again."""


async def compare(
    source: AsyncClient,
    target: AsyncClient,
    prefix: bytes = b"",
    *,
    settle_s: float,
    progress: Callable[[int], None] = lambda _keys: None,
) -> MirrorComparison:
    """Compares the keys with `prefix` in two clusters: their values, and whether they have a TTL.

    Keys that differ are read again for up to `settle_s`, in case the mirror is only lagging.
    `progress` is called with the number of source keys compared so far.
    """
    await require_distinct(source, target)
    result = MirrorComparison()
    async with aclosing(_pairs(source, target, prefix)) as pairs:
        async for key, original, copy in pairs:
            if is_state_key(key):
                continue
            result.keys += original is not None
            progress(result.keys)
            if how := difference(original, copy):
                if len(result.differences) < DIFFERENCES_MAX:
                    result.differences[key] = how
                else:
                    result.unlisted += 1
    loop = asyncio.get_running_loop()
    until_s = loop.time() + settle_s
    while result.differences and loop.time() < until_s:
        await asyncio.sleep(_REREAD_INTERVAL_S)
        result.differences = await _still_different(source, target, list(result.differences))
    return result


async def plan_overwrite(
    source: AsyncClient, target: AsyncClient, prefix: bytes, progress: Callable[[], None]
) -> Tally:
    """Returns what a full copy would now do to the keys that the target has."""
    plan = Tally()
    with label_errors("target"):
        if not [key async for key in target.scan_keys(prefix=prefix, limit=1)]:
            return plan
    async with aclosing(_pairs(source, target, prefix)) as pairs:
        async for pair in pairs:
            progress()
            if pair.current is not None and not is_state_key(pair.key):
                plan.add(pair.key, pair.effect)
    return plan


def _pairs(source: AsyncClient, target: AsyncClient, prefix: bytes) -> AsyncGenerator[KeyPair]:
    originals = labelled("source", source.scan_records(prefix=prefix))
    return diff(originals, labelled("target", target.scan_records(prefix=prefix)))


async def _still_different(
    source: AsyncClient, target: AsyncClient, keys: list[bytes]
) -> dict[bytes, str]:
    differences: dict[bytes, str] = {}
    for start in range(0, len(keys), _REREAD_BATCH_KEYS):
        batch = keys[start : start + _REREAD_BATCH_KEYS]
        with label_errors("source"):
            originals = await source.get_many_records(batch)
        with label_errors("target"):
            copies = await target.get_many_records(batch)
        for key in batch:
            if how := difference(originals.get(key), copies.get(key)):
                differences[key] = how
    return differences
