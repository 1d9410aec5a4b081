"""Adds keys of a backup to a cluster that is in use, for `kvstore restore --missing-in`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from kvstore.cli.files.importer import Row
from kvstore.client import AsyncClient
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash
from kvstore.errors import ConditionFailed
from kvstore.mirror.sides import gather_all, is_state_key
from kvstore.redis.tree.layout import is_sweeper_key

_BATCH_ROWS_MAX: Final = 1024
_BATCH_BYTES_MAX: Final = 1 << 20


async def put_missing(
    client: AsyncClient,
    rows: Iterator[Row],
    partitions: frozenset[int],
    advance: Callable[[int], None],
) -> tuple[int, int]:
    """Puts the `rows` that belong to `partitions`, unless the cluster already has their keys.

    Returns the number of keys that were put, and the number that already existed. Skips the
    progress record of `kvstore mirror`, which a backup of a mirror's target contains.
    """
    count = (await client.cluster_map()).settings.partitions
    put = done = 0
    while batch := _next_batch(rows):
        wanted = [
            row
            for row in batch
            if partition_of_hash(key_hash(row.key), count) in partitions
            and not is_state_key(row.key)
        ]
        for is_last in (False, True):
            part = (row for row in wanted if is_sweeper_key(row.key) == is_last)
            put += sum(await gather_all(_put_if_absent(client, row) for row in part))
        done += len(wanted)
        advance(done)
    return put, done - put


def _next_batch(rows: Iterator[Row]) -> list[Row]:
    batch, size = [], 0
    for row in islice(rows, _BATCH_ROWS_MAX):
        batch.append(row)
        size += len(row.key) + len(row.value)
        if size >= _BATCH_BYTES_MAX:
            break
    return batch


async def _put_if_absent(client: AsyncClient, row: Row) -> bool:
    try:
        await client.put(row.key, row.value, ttl=row.ttl_ms / 1000 or None, if_absent=True)
    except ConditionFailed:
        return False
    return True
