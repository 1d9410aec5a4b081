"""A small table that is in memory as a whole, and in the engine under one prefix."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Generic, Protocol, TypeVar

from kvstore.cluster.ids import GroupId
from kvstore.codec.byteslist import CodecError
from kvstore.errors import CorruptionError
from kvstore.storage.engine.engine import Engine, WriteBatch
from kvstore.storage.engine.keys import Section, section_end, section_prefix

_PAGE_KEYS = 4096
_PAGE_BYTES = 4 << 20

T = TypeVar("T")


class Form(Protocol[T]):
    """The format of the records."""

    def encode(self, value: T) -> bytes:
        """`value` as it is stored."""

    def decode(self, data: bytes) -> T:
        """The value in `data`; raises CodecError."""


class RoundTable(Generic[T]):
    """What is set belongs to one round, until `commit` when the engine took the batch, or
    `rollback` when it did not."""

    def __init__(
        self, engine: Engine, group: GroupId, generation: int, section: Section, form: Form[T]
    ) -> None:
        """Reads what there is; raises CorruptionError where it makes no sense."""
        self._form = form
        self._prefix = section_prefix(group, generation, section)
        self._rows: dict[bytes, T] = {}
        self._before: dict[bytes, T | None] = {}
        """Of those that were set in this round: what they were when it began."""
        try:
            for key, value in _stored(
                engine, self._prefix, section_end(group, generation, section)
            ):
                self._put(key, form.decode(value))
        except CodecError as problem:
            raise CorruptionError(
                f"section {section.name.lower()} of group {group} is unreadable: {problem}"
            ) from problem

    def __len__(self) -> int:
        return len(self._rows)

    def items(self) -> Iterable[tuple[bytes, T]]:
        """All names and values."""
        return self._rows.items()

    def get(self, name: bytes) -> T | None:
        """The value under `name`."""
        return self._rows.get(name)

    def set(self, name: bytes, value: T | None) -> None:
        """Changes it; None removes it."""
        self._before.setdefault(name, self._rows.get(name))
        self._put(name, value)

    def _put(self, name: bytes, value: T | None) -> None:
        """Changes it in memory."""
        if value is None:
            self._rows.pop(name, None)
        else:
            self._rows[name] = value

    def write(self, batch: WriteBatch) -> None:
        """Puts the changes of the round into `batch`."""
        for name, before in self._before.items():
            now = self._rows.get(name)
            if now is not None and now is not before:
                batch.put(self._prefix + name, self._form.encode(now))
            elif now is None and before is not None:
                batch.delete(self._prefix + name)

    def commit(self) -> None:
        """The engine took the batch."""
        if self._before:
            self._before = {}

    def rollback(self) -> None:
        """It did not: all is as when the round began."""
        for name in self._before:
            self._put(name, None)  # first: what came may be in the way of what was there
        for name, before in self._before.items():
            self._put(name, before)
        self._before = {}


def _stored(engine: Engine, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
    cut, more = len(start), True
    while more:
        page = engine.scan(start, end, limit=_PAGE_KEYS, bytes_max=_PAGE_BYTES)
        for key, value in zip(page.keys, page.values, strict=True):
            yield key[cut:], value
        more = page.more
        start = page.keys[-1] + b"\0" if page.keys else end
