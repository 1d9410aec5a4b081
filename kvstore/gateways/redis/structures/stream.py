"""A stream: entries that are sorted by their id."""

from collections.abc import Sequence
from typing import ClassVar, Final, NamedTuple

from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.structures.structure import RedisCollection
from kvstore.gateways.redis.tree.node import TreeNode, decode_node

ID_BYTES: Final = 16
ID_MAX: Final = (1 << 8 * ID_BYTES) - 1
"""An id is one number: the milliseconds in the upper 64 bits, the sequence number in the lower."""
DIGEST_BYTES: Final = 12
"""The size of the digest that stands for the name of a consumer group or a consumer."""
BLOCK_ENTRIES: Final = 100
"""Redis stores entries in blocks of this many, which shows in XINFO and in approximate trimming."""


class StreamEntry(NamedTuple):
    """An entry of a stream."""

    id: int
    fields: list[bytes]
    """Names and values, alternating."""


class StreamMetadata(NamedTuple):
    """A stream's metadata, which outlives deleted entries."""

    last_id: int
    max_deleted_id: int
    entries_added: int


class RedisStream(RedisCollection):
    """A Redis stream.

    Each entry of the first tree is an id followed by the fields, which use the same encoding as a
    leaf node. The other trees hold the consumer groups (streams/groups.py).
    """

    KIND: ClassVar[ValueType] = ValueType.STREAM
    SEPARATOR_BYTES: ClassVar[tuple[int, ...]] = (
        ID_BYTES,
        2 * DIGEST_BYTES,
        DIGEST_BYTES + ID_BYTES,
        2 * DIGEST_BYTES + ID_BYTES,
    )

    @property
    def metadata(self) -> StreamMetadata:
        """The stream's last id, highest deleted id and count of added entries; zeros if it is
        new.
        """
        stored = self.collection.metadata
        starts = range(0, len(StreamMetadata._fields) * ID_BYTES, ID_BYTES)
        return StreamMetadata(
            *[int.from_bytes(stored[start : start + ID_BYTES]) for start in starts]
        )

    @metadata.setter
    def metadata(self, metadata: StreamMetadata) -> None:
        self.collection.metadata = b"".join([number.to_bytes(ID_BYTES) for number in metadata])

    async def count_below(self, entry_id: int) -> int:
        """Returns the number of entries with a lower id."""
        if entry_id > self.metadata.last_id:
            return len(self)
        return await self.tree.rank(entry_id.to_bytes(ID_BYTES))

    async def slice(self, start: int, stop: int) -> list[StreamEntry]:
        """Returns the entries at the positions from `start` to `stop`."""
        return [
            StreamEntry(int.from_bytes(entry[:ID_BYTES]), decode_node(entry, ID_BYTES)[0].entries)
            for entry in await self.tree.slice(start, stop)
        ]

    async def append(self, entry_id: int, fields: Sequence[bytes]) -> None:
        """Adds an entry whose id is greater than the last id."""
        entry = entry_id.to_bytes(ID_BYTES) + TreeNode(0, list(fields)).encode()
        await self.tree.splice(len(self), len(self), [entry])
        metadata = self.metadata
        self.metadata = StreamMetadata(
            entry_id, metadata.max_deleted_id, metadata.entries_added + 1
        )

    async def remove(self, entry_id: int) -> bool:
        """Removes an entry, and returns whether it existed."""
        key = entry_id.to_bytes(ID_BYTES)
        position, entry = await self.tree.seek(key)
        if entry is None or not entry.startswith(key):
            return False
        await self.tree.splice(position, position + 1)
        metadata = self.metadata
        self.metadata = metadata._replace(max_deleted_id=max(metadata.max_deleted_id, entry_id))
        return True
