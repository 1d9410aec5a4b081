"""Lets a program look up the keys that it has listed, even if they were deleted meanwhile.

Each listing yields new `bytes` objects, and a lookup recognizes them by their identity. There are
no weak references to `bytes`, so reference counts tell which keys the program has dropped. Only
the current key of a running loop is also recognized by its name.

A *reader* is the task or thread that lists or looks up keys.
"""

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from operator import itemgetter
from sys import getrefcount
from threading import get_ident
from typing import Final

SWEEP_INTERVAL_S: Final = 2.0
_SWEEP_KEYS_MIN: Final = 16
_KEYS_PER_TURN: Final = 4096

_Row = tuple[bytes, bytes, int, int]
"""A key as it was yielded, its value, its reader, and the number of misses until then."""


@dataclass(slots=True, eq=False)
class _Loop:
    """The current key of a running loop, and the last value that its reader has seen."""

    name: bytes | None = None
    value: bytes | None = None


class ListedKeys:
    """The listed keys that have not been looked up yet. Any thread may call, without a lock."""

    def __init__(self) -> None:
        self._rows: dict[int, _Row] = {}
        """By the id of the key. At most twice as many as the program held at the last sweep."""
        self._loops: dict[int, list[_Loop]] = {}
        """The running loops of each reader, outermost first."""
        self._misses = 0
        self._missed: dict[tuple[bytes, int], int] = {}
        """By key and reader, the number of the last miss. It withdraws the earlier rows."""
        self._left = _SWEEP_KEYS_MIN
        """How many entries `_rows` and `_missed` may gain before the next sweep."""

    def iterate(self, values: dict[bytes, bytes]) -> Iterator[bytes]:
        """Yields the keys of `values` in order, and keeps each value for `look_up`."""
        reader, loop = _reader(), _Loop()
        loops = self._loops.setdefault(reader, [])
        loops.append(loop)
        try:
            for name in sorted(values):
                self._make_room()
                key, value = _copy_of(name), values[name]
                loop.name, loop.value, identity = name, value, id(key)
                self._rows[identity] = key, value, reader, self._misses
                yield key
        finally:
            loops.remove(loop)
            if not loops:
                self._loops.pop(reader, None)

    def look_up(self, name: bytes, current: bytes | None) -> bytes | None:
        """Returns the key's `current` value or, if the key was deleted, its listed value.

        A listed value is returned once for the very object that a listing has yielded, and any
        number of times for the current key of one of the caller's loops.
        """
        row = self._rows.pop(id(name), None)
        if self._loops:
            for loop in reversed(self._loops_at(name)):
                current = loop.value = loop.value if current is None else current
        if current is None and row is not None and not self._is_withdrawn(row):
            return row[1]
        return current

    def note_read(self, name: object, current: bytes | None) -> None:
        """Records what `get` or `in` has seen. A miss withdraws the caller's listed values."""
        if self._loops:
            for loop in self._loops_at(name):
                loop.value = current
        if current is None and self._rows and isinstance(name, bytes):
            self._rows.pop(id(name), None)
            miss = _copy_of(name), _reader()
            if miss not in self._missed:
                self._make_room()
            self._misses += 1
            self._missed[miss] = self._misses

    async def sweep_regularly(self) -> None:
        """Frees the keys that the program has dropped, until cancelled."""
        while True:
            await asyncio.sleep(SWEEP_INTERVAL_S)
            for _ in self._sweep():
                await asyncio.sleep(0)

    def _loops_at(self, name: object) -> list[_Loop]:
        return [loop for loop in self._loops.get(_reader(), ()) if loop.name == name]

    def _is_withdrawn(self, row: _Row) -> bool:
        key, _value, reader, misses = row
        return self._missed.get((key, reader), 0) > misses

    def _make_room(self) -> None:
        self._left -= 1
        if self._left < 0:
            for _ in self._sweep():
                pass

    def _sweep(self) -> Iterator[None]:
        """Removes dropped and withdrawn keys. Yields between steps, so that callers can pause."""
        self._left = len(self._rows) + _SWEEP_KEYS_MIN  # or all threads would sweep at once
        (unused,) = _reference_counts([(_copy_of(b"probe"), b"", 0, 0)])
        missed, rows = self._missed.copy(), list(self._rows.copy().values())
        while step := rows[-_KEYS_PER_TURN:]:
            del rows[-_KEYS_PER_TURN:]
            counts = _reference_counts(step)
            if missed or unused in counts:
                for row, count in zip(step, counts, strict=True):
                    if count == unused or self._is_withdrawn(row):
                        self._rows.pop(id(row[0]), None)
            yield
        for miss, number in missed.items():
            if self._missed.get(miss) == number:
                self._missed.pop(miss, None)
        # Only copying shrinks a dict. Python switches threads at calls, so neither this line nor
        # those that add an entry may contain one.
        self._rows, self._missed = {**self._rows}, {**self._missed}
        self._left = len(self._rows) + _SWEEP_KEYS_MIN


def _copy_of(key: bytes) -> bytes:
    return b"".join((key, b""))  # other ways return `key` itself, or a shared single byte


def _reference_counts(rows: Iterable[_Row]) -> list[int]:
    return list(map(getrefcount, map(itemgetter(0), rows)))


def _reader() -> int:
    try:
        return id(asyncio.current_task())
    except RuntimeError:
        return get_ident()
