"""Limits the changes that `Watch` streams have fetched and cannot send yet.

A stream's watch keeps fetching while the stream waits for its caller. If the fetched changes exceed
the quota, the node drops them and closes the watch. The stream then waits for a *turn*, and opens a
new watch at the cursor that it last sent. Nothing is dropped during a turn, so every stream makes
progress, whatever the size of its changes.

An idle stream is not charged: it takes new changes at once, and shares them with other streams.
"""

import asyncio
import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvstore.client.watch.change import Change
from kvstore.client.watch.watch import AsyncWatch, run_of
from kvstore.client.watch.watch_run import WatchRun
from kvstore.server.service.kv.quotas import SMALL_BYTES, FairShareBudget
from kvstore.server.service.kv.watch_quotas import QueuedBudget

TURN_BYTES: Final = 2 << 20
"""The memory that a turn reserves in advance: a full inbox and one more response."""
TURN_S: Final = 1.0
"""A turn ends this long after its first changes were sent, or earlier if the stream catches up."""


class ReadAheadQuota:
    """A node's memory for the read-ahead of all `Watch` streams."""

    def __init__(self, bytes_max: int) -> None:
        """Splits `bytes_max` evenly between the streams that have a turn and all others."""
        self.turns: Final = QueuedBudget(bytes_max // 2)
        self.others: Final = FairShareBudget(bytes_max // 2)


class ReadAhead:
    """Charges the read-ahead of one stream to the quota, and closes its watch beyond the quota."""

    def __init__(self, quota: ReadAheadQuota, caller: str) -> None:
        self._quota = quota
        self._caller = caller
        self._loop = asyncio.get_running_loop()
        self._run: WatchRun | None = None
        self._is_idle = False
        self._is_check_scheduled = False
        self._taken: list[Change[bytes]] = []
        """The changes that the stream has taken from its watch, until it may send them."""
        self._taken_bytes = 0
        self._charged_bytes = 0
        """The bytes reserved for the turn, or without a turn in `ReadAheadQuota.others`."""
        self._turn_ends_s: float | None = None
        """None unless the stream has a turn."""

    async def wait_for_turn(self) -> None:
        """Waits until the stream may open a watch again. `release` ends the turn."""
        await self._quota.turns.reserve(self._caller, TURN_BYTES)
        self._charged_bytes, self._turn_ends_s = TURN_BYTES, math.inf

    @contextmanager
    def limiting(self, watch: AsyncWatch[bytes]) -> Iterator[None]:
        """Starts `watch` and limits its read-ahead. Drops what is left when the block ends."""
        run = self._run = run_of(watch)
        self._is_idle = False
        run.inbox.on_put = self._check_soon
        try:
            yield
        finally:
            self._drop(run)

    def on_idle(self) -> None:
        """Notes that the stream has sent all changes, and waits for more."""
        self._is_idle = True
        self.release()

    def on_taken(self, changes: list[Change[bytes]], size: int) -> None:
        """Notes that the stream wants to send `changes` of `size` bytes.

        Until `on_sending`, they count as read-ahead. The list is emptied if they are dropped.
        """
        self._is_idle = False
        self._taken, self._taken_bytes = changes, size
        self._check_soon()

    def on_sending(self) -> None:
        """Notes that the taken changes are being sent, and count against another quota."""
        self._taken, self._taken_bytes = [], 0

    def on_sent(self) -> None:
        """Notes that the caller has accepted some changes, and ends a turn whose time is up."""
        if self._turn_ends_s is not None:
            now_s = self._loop.time()
            self._turn_ends_s = min(self._turn_ends_s, now_s + TURN_S)
            if now_s >= self._turn_ends_s:
                self.release()

    def release(self) -> None:
        """Releases the stream's part of the quota, and ends its turn."""
        if self._turn_ends_s is not None:
            self._quota.turns.release(self._caller, self._charged_bytes)
        elif self._charged_bytes:
            self._quota.others.release(self._caller, self._charged_bytes)
        self._charged_bytes, self._turn_ends_s = 0, None

    def _chargeable_bytes(self) -> int:
        if self._run is None or self._is_idle:
            return 0
        return self._run.inbox.size_bytes + self._taken_bytes - SMALL_BYTES

    def _check_soon(self) -> None:
        """Schedules a check, so that a stream which sends without waiting is never charged."""
        if not self._is_check_scheduled and self._chargeable_bytes() > self._charged_bytes:
            self._is_check_scheduled = True
            self._loop.call_soon(self._check)

    def _check(self) -> None:
        self._is_check_scheduled = False
        more = self._chargeable_bytes() - self._charged_bytes
        if self._run is None or more <= 0:
            return
        if self._turn_ends_s is not None:
            self._quota.turns.budget.charge(self._caller, more)
        elif more <= self._quota.others.left_for(self._caller):
            self._quota.others.charge(self._caller, more)
        else:
            self._drop(self._run)
            return
        self._charged_bytes += more

    def _drop(self, run: WatchRun) -> None:
        run.close()
        run.inbox.on_put = self._run = None
        run.inbox.clear()
        self._taken.clear()
        self._taken_bytes = 0
        self.release()
