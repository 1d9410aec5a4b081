"""Follows a range of keys for good: a `snapshot_and_watch` that starts over whenever it must."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.outcomes import FINAL_ERRORS
from kvstore.client.watch.change import Change
from kvstore.client.watch.watch import AsyncWatch, make_watch, run_of
from kvstore.codec.tokens import WatchCursor
from kvstore.errors import KVStoreError

_BATCH_CHANGES_MAX: Final = 1024
PAUSE_S_MIN: Final = 0.05
PAUSE_S_MAX: Final = 5.0


@dataclass(frozen=True, slots=True)
class Batch:
    """Changes with full keys and stored values."""

    changes: list[Change[bytes]]
    is_first: bool
    """Whether a load of all keys begins here, which replaces what earlier batches said."""
    is_loaded: bool
    """Whether the load is complete with this batch."""
    watch: AsyncWatch[bytes]


async def follow(core: ClientCore, since: WatchCursor, timeout_s: float) -> AsyncGenerator[Batch]:
    """Yields the existing keys of the range of `since`, and then their changes.

    Loads all keys again if the cluster no longer has the next changes. Once it has yielded a batch,
    it raises only errors that waiting does not cure.
    """
    has_begun, pause_s = False, PAUSE_S_MIN
    while True:
        try:
            async with aclosing(
                make_watch(core, b"", None, since, False, False, timeout_s)
            ) as watch:
                inbox, is_first, is_loaded = run_of(watch).inbox, True, False
                await run_of(watch).wait_started()
                while True:
                    await inbox.wait(or_scan_end=not is_loaded)
                    changes = watch.there(_BATCH_CHANGES_MAX)
                    if is_loaded:
                        pause_s = PAUSE_S_MIN
                    has_begun, is_loaded = True, is_loaded or not watch.is_in_snapshot
                    yield Batch(changes, is_first, is_loaded, watch)
                    is_first = False
        except KVStoreError as problem:
            if isinstance(problem, FINAL_ERRORS) or not has_begun:
                raise
        await asyncio.sleep(core.random.uniform(0.5, 1.0) * pause_s)
        pause_s = min(2 * pause_s, PAUSE_S_MAX)
