"""Lets a program look up the keys that it has listed, even if they were deleted meanwhile.

A listing yields keys that carry their listed value, so a value is freed with its key. Only the
current key of a running loop is also recognized by its name.

A *reader* is the task or thread that lists or looks up keys.
"""

from __future__ import annotations

import asyncio
from collections.abc import Hashable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from threading import get_ident
from weakref import WeakValueDictionary, ref


@dataclass(slots=True, eq=False, weakref_slot=True)
class _Promise:
    """Says that a mapping still returns the values with which one reader has listed one name."""

    mapping: ListedKeys | None
    """None once the reader has been told that the key is absent."""


class _ListedKey(bytes):
    """A key from a listing. Its copies and pickles are plain bytes."""

    promise: _Promise
    value: bytes
    """The listed value. The first lookup removes this attribute."""

    def __reduce__(self) -> tuple[type[bytes], tuple[bytes]]:
        return bytes, (bytes(self),)


@dataclass(slots=True, eq=False)
class _Loop:
    """The current key of a running loop, and the last value that its reader has seen."""

    name: bytes | None = None
    value: bytes | None = None


class ListedKeys:
    """The listings of one mapping. Any thread may call, without a lock."""

    def __init__(self) -> None:
        self._promises: WeakValueDictionary[tuple[Hashable, bytes], _Promise]
        self._promises = WeakValueDictionary()
        """By reader and name, for as long as the program holds such a key."""
        self._loops: dict[Hashable, list[_Loop]] = {}
        """The running loops of each reader, outermost first."""

    def iterate(self, values: dict[bytes, bytes]) -> Iterator[bytes]:
        """Yields the keys of `values` in order, each with its value for `look_up`."""
        reader, loop = _reader(), _Loop()
        loops = self._loops.setdefault(reader, [])
        loops.append(loop)
        try:
            for name in sorted(values):
                key = _ListedKey(name)
                key.promise = self._promises.setdefault((reader, name), _Promise(self))
                key.value = values[name]
                loop.name, loop.value = name, key.value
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
        listed = self._take_value(name)
        if self._loops:
            for loop in reversed(self._loops_at(name)):
                current = loop.value = loop.value if current is None else current
        return listed if current is None else current

    def note_read(self, name: object, current: bytes | None) -> None:
        """Records what `get` or `in` has seen. A miss withdraws the caller's listed values."""
        if self._loops:
            for loop in self._loops_at(name):
                loop.value = current
        if current is None and self._promises and isinstance(name, bytes):
            self._take_value(name)
            if promise := self._promises.pop((_reader(), name), None):
                promise.mapping = None

    def _take_value(self, name: bytes) -> bytes | None:
        """Removes and returns the listed value of `name`, if this mapping still promises one."""
        if isinstance(name, _ListedKey) and name.promise.mapping is self:
            value: bytes | None = vars(name).pop("value", None)  # one step, as threads may race
            return value
        return None

    def _loops_at(self, name: object) -> list[_Loop]:
        return [loop for loop in self._loops.get(_reader(), ()) if loop.name == name]


def _reader() -> Hashable:
    """Returns the calling task or thread. A task is held weakly, as its result may be its keys."""
    with suppress(RuntimeError):  # this thread runs no event loop
        if task := asyncio.current_task():
            return ref(task)
    return get_ident()
