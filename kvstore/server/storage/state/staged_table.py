"""A small table that is kept entirely in memory, and stored in the engine under one prefix."""

from collections.abc import Iterable, Iterator
from typing import Protocol

from kvstore.cluster.ids import GroupId
from kvstore.codec.byteslist import CodecError
from kvstore.errors import CorruptionError
from kvstore.server.storage.engine.engine import Engine, WriteBatch
from kvstore.server.storage.engine.keys import Keyspace, keyspace_end, keyspace_prefix

_PAGE_KEYS = 4096
_PAGE_BYTES = 4 << 20


class RowCodec[T](Protocol):
    """The storage format of a table's values."""

    def encode(self, value: T) -> bytes:
        """Encodes `value` for storage."""

    def decode(self, data: bytes) -> T:
        """Decodes a stored value; raises CodecError if `data` is invalid."""


class StagedTable[T]:
    """An in-memory table whose changes are provisional until the next engine write.

    Call `commit` if the write succeeds, and `rollback` if it fails.
    """

    def __init__(
        self,
        engine: Engine,
        group: GroupId,
        generation: int,
        keyspace: Keyspace,
        codec: RowCodec[T],
    ) -> None:
        """Loads the table; raises CorruptionError if a record is invalid."""
        self._codec = codec
        self._prefix = keyspace_prefix(group, generation, keyspace)
        self._rows: dict[bytes, T] = {}
        self._before: dict[bytes, T | None] = {}
        """The previous value of each row that was set in this batch."""
        try:
            for key, value in _stored(
                engine, self._prefix, keyspace_end(group, generation, keyspace)
            ):
                self._put(key, codec.decode(value))
        except CodecError as problem:
            raise CorruptionError(
                f"section {keyspace.name.lower()} of group {group} is unreadable: {problem}"
            ) from problem

    def __len__(self) -> int:
        return len(self._rows)

    def items(self) -> Iterable[tuple[bytes, T]]:
        """Returns all names and values."""
        return self._rows.items()

    def get(self, name: bytes) -> T | None:
        """Returns the value under `name`, if any."""
        return self._rows.get(name)

    def set(self, name: bytes, value: T | None) -> None:
        """Sets the value under `name`; None deletes the row."""
        self._before.setdefault(name, self._rows.get(name))
        self._put(name, value)

    def _put(self, name: bytes, value: T | None) -> None:
        """Sets a row in memory, without recording how to undo that."""
        if value is None:
            self._rows.pop(name, None)
        else:
            self._rows[name] = value

    def write(self, batch: WriteBatch) -> None:
        """Adds the provisional changes to `batch`."""
        for name, before in self._before.items():
            now = self._rows.get(name)
            if now is not None and now is not before:
                batch.put(self._prefix + name, self._codec.encode(now))
            elif now is None and before is not None:
                batch.delete(self._prefix + name)

    def commit(self) -> None:
        """Keeps the provisional changes after the engine write has succeeded."""
        if self._before:
            self._before = {}

    def rollback(self) -> None:
        """Discards the provisional changes, which were made since the last engine write."""
        for name in self._before:
            self._put(name, None)  # remove all first: a new row may conflict with an old one
        for name, before in self._before.items():
            self._put(name, before)
        self._before = {}


def _stored(engine: Engine, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
    prefix_length, more = len(start), True
    while more:
        page = engine.scan(start, end, limit=_PAGE_KEYS, bytes_max=_PAGE_BYTES)
        for key, value in zip(page.keys, page.values, strict=True):
            yield key[prefix_length:], value
        more = page.more
        start = page.keys[-1] + b"\0" if page.keys else end
