"""Finds out whether a lock's new holder is waiting for the writes of a former one.

The write that confirms a lock waits for former holders' permits (txn/commit/permits.py). That
takes milliseconds, unless a write is in doubt, or its partition is down. The confirmation reports
nothing while it waits, and a timeout alone could not tell this wait from a slow network.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from kvstore.client.dispatch.core import ClientCore
from kvstore.client.txn.resolve import holder_of
from kvstore.errors import KVStoreError

_FIRST_LOOK_S: Final = 0.1
"""Well above the time within which a client gives up the permit of an answered write."""
_PAUSE_S_MAX: Final = 1.0


class FormerWrites:
    """Looks at the lock `key` from time to time, until it is closed."""

    def __init__(self, core: ClientCore, key: bytes, report: Callable[[int | None], None]) -> None:
        """After each look, calls `report` with the partition that must decide a former holder's
        write, or with None if there is no such write."""
        self._core = core
        self._key = key
        self._report = report
        self._job: asyncio.TimerHandle | asyncio.Task[None]
        self._job = asyncio.get_running_loop().call_later(_FIRST_LOOK_S, self._start)

    def close(self) -> None:
        """Stops looking."""
        self._job.cancel()

    def _start(self) -> None:
        self._job = asyncio.get_running_loop().create_task(self._keep_looking())

    async def _keep_looking(self) -> None:
        pause_s = _FIRST_LOOK_S
        while True:
            with suppress(KVStoreError):  # the confirmation fails too, and says why
                found = await holder_of(self._core, self._key)
                self._report(None if found is None else found.primary)
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, _PAUSE_S_MAX)
