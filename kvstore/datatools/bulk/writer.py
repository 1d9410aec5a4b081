"""Writes many rows in batches, in the order that protects Redis collections.

`write_in_order` changes keys that exist. A stream that can be read only once, and that adds keys,
goes through `sweeper_keys_last`, and each of its batches through `in_steps`.
"""

import pickle
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from itertools import starmap
from tempfile import SpooledTemporaryFile
from typing import Final

from kvstore.datatools.bulk.rows import Row, Update
from kvstore.datatools.bulk.scratch import scratch_database
from kvstore.gateways.redis.tree.layout import is_sweeper_key
from kvstore.gateways.redis.write_order import Step, step_of

_SCHEMA: Final = "CREATE TABLE held (key BLOB PRIMARY KEY, value BLOB, ttl_ms INT, line INT)"

BATCH_KEYS: Final = 2048
BATCH_BYTES: Final = 8 << 20
"""Enough for a batch of large values to keep several leaders busy."""


async def write_in_order(
    batches: Callable[[], AsyncIterator[Sequence[Update]]],
    write: Callable[[list[Update]], Awaitable[None]],
) -> None:
    """Writes the rows that `batches` yields at each call, after it has read them all.

    The sweeper's keys are absent meanwhile. Other rows are ordered only within their batch, whose
    keys are distinct. If several batches have a key, the last one counts.
    """

    async def write_all(rows: Iterable[Update]) -> None:
        for batch in in_batches(rows):
            await write(batch)

    with scratch_database(_SCHEMA) as held:
        async for batch in batches():
            found = (row for row in batch if is_sweeper_key(row.key))
            held.executemany("REPLACE INTO held VALUES (?, ?, ?, ?)", found)
        keys = held.execute("SELECT key FROM held ORDER BY rowid")
        await write_all(Row(key, None) for (key,) in keys)
        async for batch in batches():
            for step in in_steps(row for row in batch if not is_sweeper_key(row.key)):
                await write_all(step)
        puts = held.execute("SELECT * FROM held WHERE value IS NOT NULL ORDER BY rowid")
        await write_all(starmap(Row, puts))


def sweeper_keys_last[R: Update](rows: Iterable[R]) -> Iterator[R]:
    """Yields `rows`, but holds back the sweeper's keys in a temporary file until the end."""
    held = 0
    with SpooledTemporaryFile(BATCH_BYTES) as spool:
        for row in rows:
            if is_sweeper_key(row.key):
                pickle.dump(row, spool)
                held += 1
            else:
                yield row
        spool.seek(0)
        for _ in range(held):
            yield pickle.load(spool)  # noqa: S301 - written above


def in_steps[R: Update](rows: Iterable[R], first: Step = Step.PUT_PAGES) -> list[list[R]]:
    """Splits `rows` into lists to write one after the other. Steps before `first` join it."""
    steps: dict[Step, list[R]] = {}
    for row in rows:
        steps.setdefault(max(first, step_of(row.key, row.value)), []).append(row)
    return [steps[each] for each in sorted(steps)]


def in_batches[R: Update](rows: Iterable[R]) -> Iterator[list[R]]:
    """Yields `rows` in lists of at most BATCH_KEYS, and about BATCH_BYTES."""
    batch, size = [], 0
    for row in rows:
        batch.append(row)
        size += row.size
        if len(batch) == BATCH_KEYS or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
