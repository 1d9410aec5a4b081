"""Counts and deletes ranges of keys, page by page.

Neither is atomic: whoever reads meanwhile sees some keys gone, and a key that is put into the range
meanwhile is deleted or stays. So a delete whose outcome is unknown is simply made again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import aclosing
from typing import Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.core import Core
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import ScanSection
from kvstore.client.scan.ranges import Range
from kvstore.client.scan.scan import begin_scan, next_of, only_key
from kvstore.cluster.ids import PartitionId
from kvstore.codec.command import OperationKind
from kvstore.codec.scan import Page, Scan, encode_scan
from kvstore.errors import OutcomeUnknown

COUNTED_KEYS_MAX: Final = 4096
"""In one page: a node counts them in one go, some milliseconds, while all else waits."""
COUNTED_BYTES_MAX: Final = 1 << 20
COUNTED_AT_ONCE: Final = 8
"""Partitions."""
DELETED_KEYS_MAX: Final = 1000
"""In one page."""
TRIES_MAX: Final = 5
"""Of a page in which deletes had an unknown outcome."""

CountProgress = Callable[[int], None]
"""Told how many keys are counted so far."""
DeleteProgress = Callable[[int], None]
"""Told how many keys are deleted so far."""

_DELETE: Final = int(OperationKind.DELETE)


async def count_keys(
    core: Core,
    wanted: Range,
    progress: CountProgress,
    receipts: list[Receipt] | None,
    timeout_s: float | None,
) -> int:
    """How many keys are in `wanted`; `timeout_s` is for each page."""
    effective_timeout_s = core.checked_timeout_s(timeout_s)
    dispatcher, _ = await core.begin(effective_timeout_s)
    if wanted.is_empty:
        return 0
    left = iter(wanted.partitions(dispatcher.partitions))
    total = 0

    async def work() -> None:
        nonlocal total
        for number in left:
            start: bytes | None = wanted.start
            while start is not None:
                question = Scan(start, wanted.end, COUNTED_KEYS_MAX, COUNTED_BYTES_MAX, count=True)
                body, deadline_s = (
                    encode_scan(question),
                    dispatcher.loop.time() + effective_timeout_s,
                )
                partition = PartitionId(number)
                page: Page = await dispatcher.ask(
                    ScanSection, partition, body, deadline_s, receipts=receipts
                )
                total += page.count
                progress(total)
                start = page.keys[-1] + b"\0" if page.more and page.keys else None

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(COUNTED_AT_ONCE):
                group.create_task(work())
    except BaseExceptionGroup as problems:
        raise problems.exceptions[0] from None
    return total


async def delete_keys(
    core: Core,
    wanted: Range,
    progress: DeleteProgress,
    receipts: list[Receipt] | None,
    timeout_s: float | None,
) -> int:
    """Deletes the keys in `wanted`, and says how many there were; `timeout_s` is for each page.

    Raises what a delete raises. Keys before those of which `progress` was told last are gone then.
    """
    effective_timeout_s = core.checked_timeout_s(timeout_s)
    dispatcher, _ = await core.begin(effective_timeout_s)
    deleted = 0
    scan = begin_scan(core, b"", only_key, (wanted, wanted.cursor()), timeout_s=effective_timeout_s)
    async with aclosing(scan) as keys:
        while page := await next_of(keys, DELETED_KEYS_MAX):
            deleted += await _delete_page(dispatcher, page, receipts, effective_timeout_s)
            progress(deleted)
    return deleted


async def _delete_page(
    dispatcher: Dispatcher, page: Sequence[bytes], receipts: list[Receipt] | None, timeout_s: float
) -> int:
    deleted = 0
    for turn in range(1, TRIES_MAX + 1):
        deadline_s = dispatcher.loop.time() + timeout_s
        writes = [dispatcher.write(_DELETE, key, b"", deadline_s, receipts) for key in page]
        outcomes = await asyncio.gather(*writes, return_exceptions=True)
        unknown: list[bytes] = []
        for key, outcome in zip(page, outcomes, strict=True):
            if isinstance(outcome, OutcomeUnknown) and turn < TRIES_MAX:
                unknown.append(key)
            elif isinstance(outcome, BaseException):
                raise outcome
            else:
                # What is not there the second time was deleted the first time.
                deleted += outcome != 0 or turn > 1
        if not unknown:
            break
        page = unknown
    return deleted
