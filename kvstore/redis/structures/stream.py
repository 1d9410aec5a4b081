"""A stream: entries that are sorted by their id."""

from __future__ import annotations

from collections.abc import Sequence
from typing import ClassVar, Final, NamedTuple

from kvstore.redis.core.layout import Kind
from kvstore.redis.structures.structure import Structure
from kvstore.redis.tree.node import Node, decode_node

_ID_BYTES: Final = 16
ID_MAX: Final = (1 << 8 * _ID_BYTES) - 1
"""An id is one number: the milliseconds in the upper 64 bits, the sequence number in the lower."""
BLOCK_ENTRIES: Final = 100
"""Redis stores entries in blocks of this many, which shows in XINFO and in approximate trimming."""


class StreamEntry(NamedTuple):
    """An entry of a stream."""

    id: int
    fields: list[bytes]
    """Names and values, alternating."""


class History(NamedTuple):
    """A stream's metadata, which outlives deleted entries."""

    last_id: int
    max_deleted_id: int
    entries_added: int


class Stream(Structure):
    """A Redis stream.

    Each tree entry is an id followed by the fields, which use the same encoding as a leaf node.
    """

    KIND: ClassVar[Kind] = Kind.STREAM
    SEPARATORS: ClassVar[tuple[int, ...]] = (_ID_BYTES,)

    @property
    def history(self) -> History:
        """The stream's last id, highest deleted id and count of added entries; zeros if it is
        new.
        """
        stored = self.collection.metadata
        starts = range(0, len(History._fields) * _ID_BYTES, _ID_BYTES)
        return History(*[int.from_bytes(stored[start : start + _ID_BYTES]) for start in starts])

    @history.setter
    def history(self, history: History) -> None:
        self.collection.metadata = b"".join([number.to_bytes(_ID_BYTES) for number in history])

    async def count_below(self, entry_id: int) -> int:
        """Returns the number of entries with a lower id."""
        if entry_id > self.history.last_id:
            return len(self)
        return await self.tree.rank(entry_id.to_bytes(_ID_BYTES))

    async def slice(self, start: int, stop: int) -> list[StreamEntry]:
        """Returns the entries at the positions from `start` to `stop`."""
        return [
            StreamEntry(int.from_bytes(entry[:_ID_BYTES]), decode_node(entry, _ID_BYTES)[0].entries)
            for entry in await self.tree.slice(start, stop)
        ]

    async def append(self, entry_id: int, fields: Sequence[bytes]) -> None:
        """Adds an entry whose id is greater than the last id."""
        entry = entry_id.to_bytes(_ID_BYTES) + Node(0, list(fields)).encode()
        await self.tree.splice(len(self), len(self), [entry])
        history = self.history
        self.history = History(entry_id, history.max_deleted_id, history.entries_added + 1)

    async def remove(self, entry_id: int) -> bool:
        """Removes an entry, and returns whether it existed."""
        key = entry_id.to_bytes(_ID_BYTES)
        position, entry = await self.tree.seek(key)
        if entry is None or not entry.startswith(key):
            return False
        await self.tree.splice(position, position + 1)
        history = self.history
        self.history = history._replace(max_deleted_id=max(history.max_deleted_id, entry_id))
        return True
