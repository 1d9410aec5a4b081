"""A bounded memory of record heads, so that many writes need no read before them.

A head is what a write has to know of the record it replaces: version, create revision and end of
life, as one number. There are hundreds of thousands of them: a number takes a third of a tuple's
bytes, and is nothing for the garbage collector to follow.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NewType

Head = NewType("Head", int)
ABSENT: Final = Head(0)
"""No such key: no record has version 0."""

HEADS_BYTES_MAX_DEFAULT: Final = 64 << 20
_ENTRY_BYTES: Final = 144
"""About so many bytes per entry, beside the key: objects, and their share of the dict."""

# Most records: create revision | 24 bits of version | 0, a machine word as a rule. Those that end,
# or were written oftener: expiry ms | 64 bits of create revision | 64 bits of version | 1.
_SHORT_VERSION_MAX: Final = (1 << 24) - 1
_U64_MAX: Final = (1 << 64) - 1


def head_of(version: int, create_revision: int, expiry_ms: int) -> Head:
    """The head of a record with these numbers; `expiry_ms` is 0 if it does not expire."""
    if not expiry_ms and version <= _SHORT_VERSION_MAX:
        return Head(create_revision << 25 | version << 1)
    return Head(((expiry_ms << 64 | create_revision) << 64 | version) << 1 | 1)


def parts_of(head: Head) -> tuple[int, int, int]:
    """Version, create revision and expiry ms; ABSENT has three times 0."""
    if not head & 1:
        return head >> 1 & _SHORT_VERSION_MAX, head >> 25, 0
    return head >> 1 & _U64_MAX, head >> 65 & _U64_MAX, head >> 129


def rewritten(head: Head, revision: int) -> tuple[int, int, int, Head]:
    """The record with `head` after a put at `revision`: its version, its create revision, when the
    old one would have ended (0: never), and the new head."""
    if not head:
        return 1, revision, 0, Head(revision << 25 | 2)
    if not head & 1 and head >> 1 & _SHORT_VERSION_MAX < _SHORT_VERSION_MAX:  # as a rule
        return (head >> 1 & _SHORT_VERSION_MAX) + 1, head >> 25, 0, Head(head + 2)
    version, create_revision, expiry_ms = parts_of(head)
    return version + 1, create_revision, expiry_ms, head_of(version + 1, create_revision, 0)


class HeadCache:
    """The heads of keys that were written lately, by whole engine key.

    It is correct, since only the applier writes data: it changes the heads together with the
    records, and empties the cache when a round failed. A new generation has other keys.

    Two halves are cheaper than an order of use. When the young half is full it becomes the old one,
    which is forgotten. A key that is written in between moves back to the young half.
    """

    def __init__(self, bytes_max: int = HEADS_BYTES_MAX_DEFAULT) -> None:
        self._half_bytes_max = bytes_max // 2
        self.young: dict[bytes, Head] = {}
        """A round reads and changes the heads here, between `load` and `trim`."""
        self._young_bytes = 0
        self._old: dict[bytes, Head] = {}

    def __len__(self) -> int:
        return len(self.young.keys() | self._old.keys())

    def load(self, keys: list[bytes]) -> list[bytes]:
        """Brings the heads of `keys` into `young`, and returns the keys that the cache lacks.

        The returned keys stand there as ABSENT, for the caller to correct. So the cache keeps new
        keys, too. Otherwise their next write would read the engine, which gives up the interpreter
        lock and has to wait for it.
        """
        young, old = self.young, self._old
        unknown: list[bytes] = []
        for key in keys:
            if key in young:
                continue
            self._young_bytes += _ENTRY_BYTES + len(key)
            head = old.get(key)
            if head is None:
                unknown.append(key)
                head = ABSENT
            young[key] = head
        return unknown

    def trim(self) -> None:
        """Ends a round: forgets the old half if the young one is full."""
        if self._young_bytes > self._half_bytes_max:
            self._old, self.young, self._young_bytes = self.young, {}, 0

    def forget(self, keys: Iterable[bytes]) -> None:
        """Drops `keys`, whose records were changed by somebody else."""
        for key in keys:
            if self.young.pop(key, None) is not None:
                self._young_bytes -= _ENTRY_BYTES + len(key)
            self._old.pop(key, None)

    def clear(self) -> None:
        """Forgets everything."""
        self.young, self._old, self._young_bytes = {}, {}, 0
