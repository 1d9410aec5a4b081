"""The bounded buffer of changes that a watch has received and its reader has not yet taken.

The event loop adds changes, and a single reader takes them, possibly on another thread. Updates
of the watch's position pass through the same queue as the changes. So the position never gets
ahead of the changes that the reader has taken.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final, cast

from kvstore.client.watch.change import Change
from kvstore.cluster.ids import PartitionId

BYTES_MAX = 1 << 20
"""Above this size the watch stops reading ahead. One response from a node may exceed it."""
CHANGE_COST_BYTES: Final = 256
"""The overhead counted for each change, in addition to its key and value."""


@dataclass(slots=True)
class WatchPosition:
    """The position of a watch: a revision per partition and, during the initial scan, the last key
    returned (`covered`)."""

    revisions: dict[int, int] = field(default_factory=dict)
    covered: bytes | None = None

    def copy(self) -> WatchPosition:
        """Returns an independent copy."""
        return WatchPosition(self.revisions.copy(), self.covered)


Item = tuple[Change[Any], int] | WatchPosition
"""A change with the log index given to `WatchInbox.put`, or a position marker."""


@dataclass(slots=True)
class InboxCheckpoint:
    """An earlier position of the reader, and the items that have left the inbox since."""

    position: WatchPosition
    taken_bytes: int
    items: list[Item] = field(default_factory=list)


class WatchInbox:
    """The changes that a watch has received, but that its one reader has not yet consumed.

    The queue is bounded, and belongs to the event loop that created it.
    """

    def __init__(self) -> None:
        self.position = WatchPosition()
        """The position after the last item taken."""
        self.problem: Exception | None = None
        """The error that ended the watch, if any."""
        self.is_closed = False
        self._is_open = False
        self.on_space: Callable[[], None] | None = None
        """Called when a full inbox has space again."""
        self.on_put: Callable[[], None] | None = None
        """Called when changes have been added."""
        self.raise_seen_index: Callable[[PartitionId, int], None] | None = None
        """A callback that records in the session the log index of each change that is read."""
        self._loop = asyncio.get_running_loop()
        self._items: deque[Item] = deque()
        self._checkpoint: InboxCheckpoint | None = None
        # Each is written by one thread only.
        self._put_bytes = self._taken_bytes = 0
        self._is_full = False
        self._is_paused = False
        """The writer was told that the inbox is full, and has not been resumed yet."""
        self._has_updates = asyncio.Event()
        self._has_space = asyncio.Event()

    def __len__(self) -> int:
        return len(self._items)

    @property
    def size_bytes(self) -> int:
        """The approximate memory of the changes that have not been taken."""
        return self._put_bytes - self._taken_bytes

    # --- for the event loop

    def put(self, changes: Iterable[Change[Any]], index: int = 0) -> bool:
        """Adds `changes`, and returns whether there is space for more.

        `index` is a log index at or after all of `changes`, or 0 if the client's session has
        already seen them.
        """
        for change in changes:
            self._put_bytes += _cost_bytes(change)
            self._items.append((change, index))
        self._has_updates.set()
        if self._put_bytes - self._taken_bytes >= BYTES_MAX:
            self._is_full = True
            # The reader may have drained the inbox just before the flag was set.
            if self._put_bytes - self._taken_bytes < BYTES_MAX // 2:
                self._is_full = False
        self._is_paused |= self._is_full
        if self.on_put is not None:
            self.on_put()
        return not self._is_full

    def put_position(self, position: WatchPosition) -> None:
        """Queues a marker that moves the reader to `position` after all queued items."""
        self._items.append(position)
        if position.covered is None and self._is_open:
            self._has_updates.set()  # the initial scan has ended

    def open(self) -> None:
        """Lets the reader take changes, now that the starting position is fixed."""
        self._is_open = True
        self._has_updates.set()

    def clear(self) -> None:
        """Drops all items that have not been taken."""
        self._items.clear()
        self._put_bytes = self._taken_bytes
        self._is_full = False

    def end(self, problem: Exception | None = None) -> None:
        """Ends the stream of changes.

        With a `problem`, the reader can still take the queued changes before it gets that error.
        Without one, the inbox is closed at once.
        """
        if problem is None:
            self.is_closed = True
            self._has_space.set()
        elif self.problem is None:
            self.problem = problem
        self._has_updates.set()

    async def wait_for_space(self) -> None:
        """Waits until there is space for more changes, or the inbox is closed."""
        while self._is_full and not self.is_closed:
            self._has_space.clear()
            await self._has_space.wait()

    def _resume_writer(self) -> None:
        self._is_paused = False
        self._has_space.set()
        if self.on_space is not None:
            self.on_space()

    async def wait(self, *, or_scan_end: bool = False) -> None:
        """Waits until a change is ready or the stream has ended; or the initial scan, if asked."""
        if asyncio.get_running_loop() is not self._loop:
            raise RuntimeError(
                "this watch began on another event loop, or before the process was forked; start"
                " a new watch here, which can resume from its cursor"
            )
        while self.peek() is None and self.problem is None and not self.is_closed:
            if or_scan_end and self.position.covered is None:
                return
            if not self._items:
                self._reset_byte_count()
            self._has_updates.clear()
            await self._has_updates.wait()

    def _reset_byte_count(self) -> None:
        """Resets an empty inbox's byte count, which is wrong if Ctrl-C interrupted `consume`."""
        self._put_bytes, self._is_full = self._taken_bytes, False
        if self._is_paused:
            self._resume_writer()

    # --- for the reader

    def peek(self) -> Change[Any] | None:
        """Returns the next change without removing it, or None if none is ready."""
        items = self._items
        while items and self._is_open and not self.is_closed:
            item = items[0]
            if not isinstance(item, WatchPosition):
                return item[0]
            self.position = item.copy()
            self._pop()
        return None

    def _pop(self) -> None:
        if self._checkpoint is not None:
            self._checkpoint.items.append(self._items[0])
        self._items.popleft()

    def checkpoint(self) -> InboxCheckpoint:
        """Returns a checkpoint, which records the items that the reader takes from now on.

        `roll_back` uses the checkpoint to put these items back.
        """
        self._checkpoint = InboxCheckpoint(self.position.copy(), self._taken_bytes)
        return self._checkpoint

    def roll_back(self, checkpoint: InboxCheckpoint) -> None:
        """Restores the items taken since `checkpoint`, after the reader was interrupted."""
        taken = checkpoint.items
        if taken and self._items and taken[-1] is self._items[0]:
            taken.pop()  # the interrupt came in the middle of `_pop`
        if any(not isinstance(each, WatchPosition) for each in taken):
            self._items.extendleft(reversed(taken))
            self.position, self._taken_bytes = checkpoint.position, checkpoint.taken_bytes

    def consume(self, change: Change[Any]) -> None:
        """Removes `change`, which `peek` returned, and advances the position past it."""
        _, index = cast("tuple[Change[Any], int]", self._items[0])
        if self.raise_seen_index is not None:
            self.raise_seen_index(PartitionId(change.partition), index)
        self._pop()
        if change.is_snapshot:
            self.position.covered = change.key
        else:
            self.position.revisions[change.partition] = change.revision
        self._taken_bytes += _cost_bytes(change)
        if self._is_full and self._put_bytes - self._taken_bytes < BYTES_MAX // 2:
            self._is_full = False
            self._loop.call_soon_threadsafe(self._resume_writer)


def _cost_bytes(change: Change[Any]) -> int:
    size = CHANGE_COST_BYTES + len(change.key)
    if change.value is not None:
        size += len(change.value)
    return size if change.previous is None else size + len(change.previous.value)
