"""Polls the cluster on behalf of all open pages."""

from __future__ import annotations

import asyncio
import time
from contextlib import suppress
from typing import Final

from kvstore.dashboard.event_log import EventLog
from kvstore.dashboard.observer import Observer, View
from kvstore.dashboard.verdict import Mood, verdict_on

_EVERY_S: Final = 2.0
_IDLE_EVERY_S: Final = 15.0
"""The interval while no page is open, so that a page opened later still shows what happened."""
_SECOND_LOOK_S: Final = 0.3
_OPEN_FOR_S: Final = 10.0
"""A page counts as open for this long after its last request."""


class Poller:
    """Polls a cluster often while a page is open and rarely otherwise, and keeps the event log."""

    def __init__(self, observer: Observer) -> None:
        self.observer: Final = observer
        self.event_log: Final = EventLog()
        self.number = 0
        """The number of polls so far."""
        self.is_idle = False
        """Whether no page is open."""
        self._mood = Mood.UNKNOWN
        self._asked_s = time.monotonic()
        self._wanted: Final = asyncio.Event()

    def ask(self) -> None:
        """Records that a dashboard page is open, and triggers a poll if the poller was idle."""
        self._asked_s = time.monotonic()
        self._wanted.set()

    async def run(self) -> None:
        """Polls until cancelled."""
        while True:
            began_s = time.monotonic()
            self.event_log.note(await self._view())
            self.number += 1
            await asyncio.sleep(max(_EVERY_S / 4, began_s + _EVERY_S - time.monotonic()))
            if time.monotonic() - self._asked_s > _OPEN_FOR_S:
                await self._until_asked()

    async def _view(self) -> View:
        """Polls the cluster, and polls again if its health seems worse than at the previous poll.

        One poll can mislead: nodes are queried concurrently, so a partition that is changing its
        leader may seem to have none, and a busy node may respond late.
        """
        view = await self.observer.look()
        mood = _mood_in(view)
        if mood.is_worse_than(self._mood):
            await asyncio.sleep(_SECOND_LOOK_S)
            view = await self.observer.look()
            mood = _mood_in(view)
        self._mood = mood
        return view

    async def _until_asked(self) -> None:
        self._wanted.clear()
        self.is_idle = True
        with suppress(TimeoutError):
            async with asyncio.timeout(_IDLE_EVERY_S):
                await self._wanted.wait()
        self.is_idle = False


def _mood_in(view: View) -> Mood:
    return verdict_on(view.status, view.problem).mood
