"""Polls the cluster on behalf of all open pages."""

import asyncio
import time
from contextlib import suppress
from typing import Final

from kvstore.dashboard.event_log import EventLog
from kvstore.dashboard.observer import ClusterObserver, PollResult

_INTERVAL_S: Final = 2.0
_IDLE_INTERVAL_S: Final = 15.0
"""The interval while no page is open, so that a page opened later still shows what happened."""
_RECHECK_DELAY_S: Final = 0.3
_OPEN_FOR_S: Final = 10.0
"""A page counts as open for this long after its last request."""


class Poller:
    """Polls a cluster often while a page is open and rarely otherwise, and keeps the event log."""

    def __init__(self, observer: ClusterObserver) -> None:
        self.observer: Final = observer
        self.event_log: Final = EventLog()
        self.latest: PollResult | None = None
        """The last poll that needed no second look, or got one. None before the first."""
        self.poll_count = 0
        """The number of polls so far."""
        self.is_idle = False
        """Whether no page is open."""
        self._last_request_s = time.monotonic()
        self._page_requested: Final = asyncio.Event()

    def on_page_request(self) -> None:
        """Records that a dashboard page is open, and triggers a poll if the poller was idle."""
        self._last_request_s = time.monotonic()
        self._page_requested.set()

    async def run(self) -> None:
        """Polls until cancelled."""
        while True:
            began_s = time.monotonic()
            self.latest = await self._poll_confirmed()
            self.event_log.record_poll(self.latest)
            self.poll_count += 1
            await asyncio.sleep(max(_INTERVAL_S / 4, began_s + _INTERVAL_S - time.monotonic()))
            if time.monotonic() - self._last_request_s > _OPEN_FOR_S:
                await self._wait_for_page()

    async def _poll_confirmed(self) -> PollResult:
        """Polls the cluster, and polls again if its health seems worse than at the previous poll.

        One poll can mislead: nodes are queried concurrently, so a partition that is changing its
        leader may seem to have none, and a busy node may respond late.
        """
        poll = await self.observer.poll()
        if self.latest and poll.verdict.mood.is_worse_than(self.latest.verdict.mood):
            await asyncio.sleep(_RECHECK_DELAY_S)
            poll = await self.observer.poll()
        return poll

    async def _wait_for_page(self) -> None:
        self._page_requested.clear()
        self.is_idle = True
        with suppress(TimeoutError):
            async with asyncio.timeout(_IDLE_INTERVAL_S):
                await self._page_requested.wait()
        self.is_idle = False
