"""Consumer groups, their consumers and their pending entries, stored in the trees of a stream.

Groups and consumers are identified by digests of their names, so all keys of a tree have one
length. docs/internals/format-collections.md describes the bytes.
"""

import struct
from collections.abc import Collection, Mapping
from hashlib import blake2b
from typing import Final, NamedTuple

from kvstore.gateways.redis.core.numbers import INT_MAX
from kvstore.gateways.redis.streams.table import SortedTable
from kvstore.gateways.redis.structures.stream import DIGEST_BYTES, ID_BYTES, ID_MAX, RedisStream
from kvstore.gateways.redis.tree.node import decode_node

UNKNOWN: Final = -1
"""The value of `entries_read` while a group's position in the stream's history is unknown."""

_NO_PARENT: Final = bytes(DIGEST_BYTES)
_GROUP: Final = struct.Struct(f">{ID_BYTES}sq")
_CONSUMER: Final = struct.Struct(">Q")
_DELIVERY: Final = struct.Struct(">QQ")


class Delivery(NamedTuple):
    """The state of a pending entry: one that a consumer has received, but not acknowledged."""

    consumer: bytes
    time_ms: int
    """The Unix time of the last delivery."""
    attempts: int
    """How often the entry has been delivered."""

    @property
    def next_attempt(self) -> int:
        """The value of `attempts` after another delivery."""
        return min(self.attempts + 1, INT_MAX)

    def idle_ms(self, now_ms: int) -> int:
        """Returns the time since the last delivery. The clocks of gateways may differ."""
        return max(now_ms - self.time_ms, 0)


class ConsumerGroup:
    """A consumer group of a stream. Saving the stream stores the changes to the group."""

    def __init__(self, stream: RedisStream, name: bytes) -> None:
        """Describes the group `name`, which exists only after `set_position`."""
        self.stream = stream
        self.name = name
        self.last_id = 0
        """The id of the last entry that was delivered as new."""
        self.entries_read = UNKNOWN
        """How many entries had ever been added to the stream when `last_id` was added."""
        self._digest = _digest(_NO_PARENT, name)
        trees = stream.collection.trees
        self._directory = _directory(stream)
        self._pending = SortedTable(trees[2], DIGEST_BYTES + ID_BYTES)
        self._owned = SortedTable(trees[3], 2 * DIGEST_BYTES + ID_BYTES)
        """An index of the pending entries by consumer."""

    async def set_position(self, last_id: int, entries_read: int) -> None:
        """Makes the group continue after `last_id`. Creates the group if it does not exist."""
        self.last_id, self.entries_read = last_id, entries_read
        row = _GROUP.pack(last_id.to_bytes(ID_BYTES), entries_read) + self.name
        await self._directory.update({_NO_PARENT + self._digest: row})

    async def destroy(self) -> None:
        """Removes the group, with its consumers and pending entries."""
        await self._directory.update({_NO_PARENT + self._digest: None})
        for table in (self._directory, self._pending, self._owned):
            await table.remove_prefix(self._digest)

    # --- consumers

    async def count_consumers(self) -> int:
        """Returns the number of consumers."""
        return len(await self._directory.positions(self._digest))

    async def consumers(self) -> dict[bytes, int]:
        """Returns the names of the consumers in order, each with the time it was last seen."""
        rows = await self._directory.rows(await self._directory.positions(self._digest))
        return dict(
            sorted((row[_CONSUMER.size :], _CONSUMER.unpack_from(row)[0]) for row in rows.values())
        )

    async def has_consumer(self, name: bytes) -> bool:
        """Returns whether the consumer `name` exists."""
        return await self._directory.get(self._consumer_key(name)) is not None

    async def touch_consumer(self, name: bytes, now_ms: int) -> bool:
        """Records that the consumer `name` was seen. Returns whether the consumer is new."""
        is_new = not await self.has_consumer(name)
        await self._directory.update({self._consumer_key(name): _CONSUMER.pack(now_ms) + name})
        return is_new

    async def remove_consumer(self, name: bytes) -> int:
        """Removes a consumer and its pending entries, and returns their number."""
        key = self._consumer_key(name)
        owned = await self._owned.rows(await self._owned.positions(key))
        await self._pending.update({self._digest + each[-ID_BYTES:]: None for each in owned})
        await self._owned.remove_prefix(key)
        await self._directory.update({key: None})
        return len(owned)

    def _consumer_key(self, name: bytes) -> bytes:
        return self._digest + _digest(self._digest, name)

    # --- pending entries

    async def pending_positions(
        self, consumer: bytes | None = None, first_id: int = 0, last_id: int = ID_MAX
    ) -> range:
        """Returns the positions of the pending entries in a range of ids, for `pending_at`.

        With `consumer`, only that consumer's entries count.
        """
        if first_id > last_id:
            return range(0)
        table, prefix = self._pending, self._digest
        if consumer is not None:
            table, prefix = self._owned, self._consumer_key(consumer)
        return await table.positions(
            prefix + first_id.to_bytes(ID_BYTES), prefix + last_id.to_bytes(ID_BYTES)
        )

    async def pending_at(
        self, positions: range, consumer: bytes | None = None
    ) -> dict[int, Delivery]:
        """Returns the pending entries at `positions`, by id and in order."""
        if consumer is None:
            return _decode_deliveries(await self._pending.rows(positions))
        return await self.find_pending(list(map(_id_of, await self._owned.rows(positions))))

    async def find_pending(self, ids: Collection[int]) -> dict[int, Delivery]:
        """Returns the entries with the given `ids` that are pending, in the order of `ids`."""
        keys = [self._digest + each.to_bytes(ID_BYTES) for each in ids]
        return _decode_deliveries(await self._pending.find_all(keys))

    async def update_pending(
        self, old: Mapping[int, Delivery], changes: Mapping[int, Delivery | None]
    ) -> None:
        """Sets the pending entries `changes`, and removes those that map to None.

        `old` must contain each of these entries that is pending now.
        """
        rows: dict[bytes, bytes | None] = {}
        owned: dict[bytes, dict[bytes, bytes | None]] = {}
        for entry_id, new in changes.items():
            stored_id, before = entry_id.to_bytes(ID_BYTES), old.get(entry_id)
            rows[self._digest + stored_id] = None if new is None else _encode_delivery(new)
            if before is not None and new is not None and before.consumer == new.consumer:
                continue
            if before is not None:
                owned.setdefault(before.consumer, {})[stored_id] = None
            if new is not None:
                owned.setdefault(new.consumer, {})[stored_id] = b""
        await self._pending.update(rows)
        for consumer, values in owned.items():
            key = self._consumer_key(consumer)
            await self._owned.update({key + each: value for each, value in values.items()})


async def find_group(stream: RedisStream, name: bytes) -> ConsumerGroup | None:
    """Returns the group `name` of `stream`, or None."""
    row = await _directory(stream).get(_NO_PARENT + _digest(_NO_PARENT, name))
    return None if row is None else _decode_group(stream, row)


async def list_groups(stream: RedisStream) -> list[ConsumerGroup]:
    """Returns the groups of `stream`, sorted by name."""
    directory = _directory(stream)
    rows = await directory.rows(await directory.positions(_NO_PARENT))
    return sorted((_decode_group(stream, row) for row in rows.values()), key=lambda each: each.name)


async def count_groups(stream: RedisStream) -> int:
    """Returns the number of groups of `stream`."""
    return len(await _directory(stream).positions(_NO_PARENT))


async def find_entries(stream: RedisStream, ids: Collection[int]) -> dict[int, list[bytes]]:
    """Returns the fields of the entries with the given `ids` that are still in `stream`."""
    keys = [each.to_bytes(ID_BYTES) for each in ids]
    rows = await SortedTable(stream.tree, ID_BYTES).find_all(keys)
    return {_id_of(key): decode_node(row)[0].entries for key, row in rows.items()}


def _directory(stream: RedisStream) -> SortedTable:
    """Returns the table of groups and consumers. A key is the parent's digest, then the child's."""
    return SortedTable(stream.collection.trees[1], 2 * DIGEST_BYTES)


def _digest(parent: bytes, name: bytes) -> bytes:
    return blake2b(parent + name, digest_size=DIGEST_BYTES).digest()


def _id_of(key: bytes) -> int:
    return int.from_bytes(key[-ID_BYTES:])


def _decode_group(stream: RedisStream, row: bytes) -> ConsumerGroup:
    group = ConsumerGroup(stream, row[_GROUP.size :])
    last_id, group.entries_read = _GROUP.unpack_from(row)
    group.last_id = int.from_bytes(last_id)
    return group


def _encode_delivery(delivery: Delivery) -> bytes:
    return _DELIVERY.pack(delivery.time_ms, delivery.attempts) + delivery.consumer


def _decode_deliveries(rows: Mapping[bytes, bytes]) -> dict[int, Delivery]:
    return {
        _id_of(key): Delivery(row[_DELIVERY.size :], *_DELIVERY.unpack_from(row))
        for key, row in rows.items()
    }
