"""The live view of `kvstore top`: polls, draws, and handles keys."""

import asyncio
from contextlib import suppress
from typing import Final

from kvstore import AsyncClient
from kvstore.cli.top.screen import Screen
from kvstore.cli.top.top_figures import TopFrame
from kvstore.cli.top.top_layout import render_frame
from kvstore.cli.top.top_poller import TopPoller
from kvstore.client.admin.hot_keys import HotBy

_HOT_BY: Final[dict[str, HotBy]] = {"r": "reads", "w": "writes", "b": "bytes", "s": "scans"}
_QUIT: Final = frozenset("qQ\x03\x04\x1c")
"""The keys that quit: q, Ctrl-C, Ctrl-D and Ctrl-\\."""
_FIRST_INTERVAL_S: Final = 0.5
"""Rates need two polls, so the second comes early."""


async def show_live(client: AsyncClient, hot_by: HotBy, interval_s: float) -> None:
    """Runs `kvstore top` full-screen, refreshing every `interval_s`, until the user quits."""
    poller = TopPoller(client, hot_by)
    await LiveView(poller, await poller.first(), hot_by).run(interval_s)


class LiveView:
    """The full-screen mode of `kvstore top`: polls the cluster, redraws, and reacts to keys."""

    def __init__(self, poller: TopPoller, first: TopFrame, hot_by: HotBy) -> None:
        self._poller = poller
        self._frame = first
        self._hot_by = hot_by
        """The measure by which the next poll ranks hot keys."""
        self._poll_now = asyncio.Event()
        """An event that triggers an immediate poll."""
        self._task: asyncio.Task[None] | None = None
        """The polling task. Quitting cancels it, since a poll may take seconds."""

    async def run(self, interval_s: float) -> None:
        """Polls and draws until the user quits."""
        with Screen(self._on_key, self._draw) as self._screen:
            self._task = asyncio.create_task(self._poll_loop(interval_s))
            with suppress(asyncio.CancelledError):
                await self._task

    async def _poll_loop(self, interval_s: float) -> None:
        wait_s = min(interval_s, _FIRST_INTERVAL_S)
        while True:
            self._draw()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._poll_now.wait(), wait_s)
            self._poll_now.clear()
            self._frame = await self._poller.next(self._hot_by)
            wait_s = interval_s

    def _on_key(self, key: str) -> None:
        """Reacts to a key press: quits, or changes what hot keys are ranked by."""
        if key in _QUIT and self._task is not None:
            self._task.cancel()
        elif key in _HOT_BY:
            self._hot_by = _HOT_BY[key]
            self._poll_now.set()
            self._draw()

    def _draw(self) -> None:
        choices = [
            f"[{key} {by}]" if by == self._hot_by else f" {key} {by} "
            for key, by in _HOT_BY.items()
        ]
        keys = f"q quit   hot keys by {''.join(choices)}"
        self._screen.draw(render_frame(self._frame, *self._screen.size(), keys))
