"""Bounds the changes that watches have received from the cluster, and not yet sent.

A change is kept once, however many watches hold it. Beyond the limit, the watch that is furthest
behind is dropped.
"""

import asyncio
from collections import Counter, deque
from typing import Final

from kvstore import Change
from kvstore.gateways.http.limits import SMALL_BYTES

CHANGE_OVERHEAD_BYTES: Final = 400
_REFERENCE_BYTES: Final = 72


class Backlogs:
    """The memory of all backlogs of a gateway."""

    def __init__(self, bytes_max: int) -> None:
        self.size_bytes = 0
        self.members: set[Backlog] = set()
        """The backlogs that are not empty."""
        self._bytes_max = bytes_max
        self._changes: dict[Change[bytes], Change[bytes]] = {}
        self._references = Counter[int]()
        """How many backlogs hold each change, by its `id`."""

    def share(self, change: Change[bytes]) -> Change[bytes]:
        """Returns the one copy of `change`, and records that one more backlog holds it."""
        change = self._changes.setdefault(change, change)
        if id(change) not in self._references:
            self.size_bytes += size_of(change)
        self._references[id(change)] += 1
        self.size_bytes += _REFERENCE_BYTES
        return change

    def release(self, change: Change[bytes]) -> None:
        """Reverses `share`."""
        self.size_bytes -= _REFERENCE_BYTES
        self._references[id(change)] -= 1
        if not self._references[id(change)]:
            del self._references[id(change)], self._changes[change]
            self.size_bytes -= size_of(change)

    def enforce_limit(self) -> None:
        """Drops the backlogs with the oldest changes until the others fit."""
        while self.size_bytes > self._bytes_max:
            slowest = min(self.members, key=Backlog.oldest_s)
            slowest.clear()
            slowest.dropped.set()


class Backlog:
    """The unsent changes of one watch."""

    def __init__(self, shared: Backlogs) -> None:
        self.dropped = asyncio.Event()
        """Set when changes were discarded, so that the watch must end."""
        self._shared = shared
        self._changes: deque[tuple[float, Change[bytes]]] = deque()

    def add(self, changes: list[Change[bytes]], now_s: float) -> None:
        """Appends `changes`, which may drop this or another backlog."""
        if self.dropped.is_set() or not changes:
            return
        self._changes.extend((now_s, self._shared.share(change)) for change in changes)
        self._shared.members.add(self)
        self._shared.enforce_limit()

    def oldest_s(self) -> float:
        """Returns when the first change was added."""
        return self._changes[0][0]

    def peek(self) -> list[Change[bytes]]:
        """Returns the next few changes. They count until `remove`."""
        changes, size = [], 0
        for _, change in self._changes:
            changes.append(change)
            if (size := size + size_of(change)) >= SMALL_BYTES:
                break
        return changes

    def remove(self, count: int) -> None:
        """Removes up to `count` changes from the front."""
        for _ in range(min(count, len(self._changes))):
            self._shared.release(self._changes.popleft()[1])
        if not self._changes:
            self._shared.members.discard(self)

    def clear(self) -> None:
        """Removes all changes."""
        self.remove(len(self._changes))


def size_of(change: Change[bytes]) -> int:
    """Returns the memory that `change` takes."""
    return CHANGE_OVERHEAD_BYTES + len(change.key) + len(change.value or b"")
