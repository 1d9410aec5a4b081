"""Lets a program look up the keys that it has listed, even if they were deleted meanwhile.

Each listing yields new `bytes` objects, and a lookup recognizes them by their identity. There are
no weak references to `bytes`, so reference counts tell which keys the program has dropped.
"""

from __future__ import annotations

from asyncio import current_task
from collections.abc import Iterator
from sys import getrefcount
from threading import get_ident
from typing import Final

_SWEEP_KEYS_MIN: Final = 16

_Row = tuple[bytes, bytes, int]
"""A key as it was yielded, its value, and the task or thread that listed it."""


class ListedKeys:
    """The listed keys that have not been looked up yet. Any thread may call, without a lock."""

    def __init__(self) -> None:
        self._rows: dict[int, _Row] = {}
        """By the id of the key. At most twice as many as the program held at the last sweep."""
        self._names: dict[bytes, None] = {}
        """The keys of `_rows` by value, and perhaps former ones, so that most misses are cheap."""
        self._left = _SWEEP_KEYS_MIN
        """How many keys may be listed before the next sweep."""

    def list(self, values: dict[bytes, bytes]) -> Iterator[bytes]:
        """Yields the keys of `values` in order, and keeps each value for one `take`."""
        reader = _reader()
        for name in sorted(values):
            self._left -= 1
            if self._left < 0:
                self._sweep()
            key = _copy_of(name)
            self._rows[id(key)] = key, values[name], reader
            self._names[name] = None
            yield key

    def take(self, key: object) -> bytes | None:
        """Returns the listed value if a listing has yielded the very object `key`, once."""
        row = self._rows.pop(id(key), None)
        return None if row is None else row[1]

    def forget(self, key: bytes) -> None:
        """Withdraws `key` from the listings of the caller, who has been told that it is gone."""
        if self.take(key) is None and key in self._names:
            reader = _reader()
            rows = [row for row in self._rows.copy().values() if row[0] == key]
            for row in rows:
                if row[2] == reader:
                    self.take(row[0])
            if not rows:
                self._names.pop(key, None)

    def _sweep(self) -> None:
        unused = _references((_copy_of(b"probe"), b"", 0))
        names = self._names = {}
        for identity, row in self._rows.copy().items():
            if _references(row) <= unused:
                self._rows.pop(identity, None)
            else:
                names[_copy_of(row[0])] = None
        self._left = len(self._rows) + _SWEEP_KEYS_MIN


def _copy_of(key: bytes) -> bytes:
    return b"".join((key, b""))  # other ways return `key` itself, or a shared single byte


def _references(row: _Row) -> int:
    return getrefcount(row[0])


def _reader() -> int:
    try:
        return id(current_task())
    except RuntimeError:
        return get_ident()
