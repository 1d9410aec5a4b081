"""What a watch has read and its reader has not taken yet, with a bound.

The event loop puts changes in, and one reader takes them out, perhaps in another thread. The place
that the reader has come to travels with them: so it never runs ahead.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

from kvstore.client.change import Change

BYTES_MAX: Final = 1 << 20
"""Beyond this, nothing more is read for now. One answer of a node may come on top."""
CHANGE_COST_BYTES: Final = 256
"""Of each change, beside its key and value."""


@dataclass(slots=True)
class Place:
    """See WatchCursor."""

    revisions: dict[int, int] = field(default_factory=dict)
    covered: bytes | None = None


class Inbox:
    """See the module. Belongs to the event loop on which it is made."""

    def __init__(self) -> None:
        self.place = Place()
        """Behind what was taken last."""
        self.problem: Exception | None = None
        """Why nothing more will come."""
        self.is_closed = False
        self._is_open = False
        self.on_room: Callable[[], None] | None = None
        """Called when there is room again, after there was none."""
        self._loop = asyncio.get_running_loop()
        self._items: deque[Change[Any] | Place] = deque()
        # Each is written by one thread only.
        self._put_bytes = self._taken_bytes = 0
        self._is_full = False
        self._is_paused = False
        """The writer was told that there is no room, and has not been told otherwise."""
        self._has_news = asyncio.Event()
        self._has_room = asyncio.Event()

    def __len__(self) -> int:
        return len(self._items)

    # --- for the event loop

    def put(self, changes: Iterable[Change[Any]]) -> bool:
        """Whether there is room for more."""
        for change in changes:
            self._put_bytes += _cost_bytes(change)
            self._items.append(change)
        self._has_news.set()
        if self._put_bytes - self._taken_bytes >= BYTES_MAX:
            self._is_full = True
            # The reader may have looked just before.
            if self._put_bytes - self._taken_bytes < BYTES_MAX // 2:
                self._is_full = False
        self._is_paused |= self._is_full
        return not self._is_full

    def mark(self, place: Place) -> None:
        """The reader is at `place` once it has taken what is there now."""
        self._items.append(place)

    def open(self) -> None:
        """Lets the reader take what is there: it is clear now where the watch begins."""
        self._is_open = True
        self._has_news.set()

    def forget(self) -> None:
        """Drops what nobody has taken."""
        self._items.clear()
        self._put_bytes = self._taken_bytes
        self._is_full = False

    def end(self, problem: Exception | None = None) -> None:
        """Nothing more comes; without a `problem`, nothing more is to be taken, either."""
        if problem is None:
            self.is_closed = True
            self._has_room.set()
        elif self.problem is None:
            self.problem = problem
        self._has_news.set()

    async def room(self) -> None:
        """Returns when there is room for more."""
        while self._is_full and not self.is_closed:
            self._has_room.clear()
            await self._has_room.wait()

    def _make_room(self) -> None:
        self._is_paused = False
        self._has_room.set()
        if self.on_room is not None:
            self.on_room()

    async def wait(self) -> None:
        """Returns when there is a change, or will never be one."""
        if asyncio.get_running_loop() is not self._loop:
            raise RuntimeError(
                "this watch began on another event loop, or before the process was forked; begin "
                "one here, which may go on behind its cursor"
            )
        while self.first() is None and self.problem is None and not self.is_closed:
            if not self._items:
                self._recover()
            self._has_news.clear()
            await self._has_news.wait()

    def _recover(self) -> None:
        """The inbox is empty. Completes what Ctrl-C may have cut off in `took`."""
        self._put_bytes, self._is_full = self._taken_bytes, False
        if self._is_paused:
            self._make_room()

    # --- for the reader

    def first(self) -> Change[Any] | None:
        """The next change, which stays."""
        items = self._items
        while items and self._is_open and not self.is_closed:
            item = items[0]
            if isinstance(item, Change):
                return item
            self.place = item
            items.popleft()
        return None

    def took(self, change: Change[Any]) -> None:
        """The reader has `change`, which was the first."""
        self._items.popleft()
        if change.is_snapshot:
            self.place.covered = change.key
        else:
            self.place.revisions[change.partition] = change.revision
        self._taken_bytes += _cost_bytes(change)
        if self._is_full and self._put_bytes - self._taken_bytes < BYTES_MAX // 2:
            self._is_full = False
            self._loop.call_soon_threadsafe(self._make_room)


def _cost_bytes(change: Change[Any]) -> int:
    size = CHANGE_COST_BYTES + len(change.key)
    if change.value is not None:
        size += len(change.value)
    return size if change.previous is None else size + len(change.previous.value)
