"""Hashes and sets, whose entries are sorted by a hash of the member."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import ClassVar, Final

from xxhash import xxh3_64_digest

from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.structures.structure import RedisCollection, is_full_scan_faster
from kvstore.gateways.redis.tree.tree import CountedTree

HASH_BYTES: Final = 6
"""The size of a member's hash. Hashes serve as scan cursors, which some clients parse as floats."""
_NAME_START: Final = HASH_BYTES + 4
_SERIAL_BYTES: Final = 4

Item = tuple[bytes, bytes]


class TreeMap:
    """Maps names to values in a B+ tree that is sorted by the hash of each name.

    Each tree entry consists of the name's hash, the name's length, the name and the value.
    """

    def __init__(self, tree: CountedTree) -> None:
        self._tree = tree

    async def get(self, name: bytes) -> bytes | None:
        """Returns the value of `name`, or None."""
        return (await self._find(_entry_key(name)))[1]

    async def find_all(self, names: Collection[bytes]) -> list[Item]:
        """Returns the items of the `names` that exist, without duplicates."""
        if is_full_scan_faster(len(names), self._tree):
            wanted = set(names)
            return [item for item in await self.items() if item[0] in wanted]
        await self._tree.prefetch_keys(list(map(_entry_key, names)))
        found = [(name, await self.get(name)) for name in set(names)]
        return [(name, value) for name, value in found if value is not None]

    async def update(self, changes: Mapping[bytes, bytes | None]) -> None:
        """Sets the values of names, and removes the names whose value is None."""
        tree = self._tree
        if is_full_scan_faster(len(changes), tree):
            entries = [
                entry for entry in await tree.all() if _decode_entry(entry)[0] not in changes
            ]
            entries += [
                _entry_key(name) + value for name, value in changes.items() if value is not None
            ]
            await tree.splice(0, len(tree), sorted(entries))
            return
        keys = list(map(_entry_key, changes))
        await tree.prefetch_keys(keys)
        for key, value in zip(keys, changes.values(), strict=True):
            position, old = await self._find(key)
            if old != value:
                new = [] if value is None else [key + value]
                await tree.splice(position, position + (old is not None), new)

    async def remove_all(self, names: Collection[bytes]) -> int:
        """Removes `names`, and returns how many of them existed."""
        before = len(self._tree)
        await self.update(dict.fromkeys(names))
        return before - len(self._tree)

    async def items(self) -> list[Item]:
        """Returns all names and values."""
        return list(map(_decode_entry, await self._tree.all()))

    async def items_at(self, positions: Sequence[int]) -> list[Item]:
        """Returns the items at `positions`."""
        return list(map(_decode_entry, await self._tree.entries_at(positions)))

    async def scan(self, cursor: int, count: int) -> tuple[int, list[Item]]:
        """Returns about `count` items whose hash is ≥ `cursor`, and the next cursor or 0.

        Hashes never change, so a scan finds every item that exists from its start to its end.
        """
        if cursor >> 8 * HASH_BYTES:
            return 0, []
        start = await self._tree.rank(cursor.to_bytes(HASH_BYTES))
        entries = await self._tree.slice(start, start + count)
        while entries and start + len(entries) < len(self._tree):
            (following,) = await self._tree.entries_at([start + len(entries)])
            if following[:HASH_BYTES] != entries[-1][:HASH_BYTES]:
                return int.from_bytes(following[:HASH_BYTES]), list(map(_decode_entry, entries))
            entries.append(following)
        return 0, list(map(_decode_entry, entries))

    async def _find(self, key: bytes) -> tuple[int, bytes | None]:
        position, entry = await self._tree.seek(key)
        return position, entry[len(key) :] if entry and entry.startswith(key) else None


def _entry_key(name: bytes) -> bytes:
    return xxh3_64_digest(name)[:HASH_BYTES] + len(name).to_bytes(4) + name


def _decode_entry(entry: bytes) -> Item:
    end = _NAME_START + int.from_bytes(entry[HASH_BYTES:_NAME_START])
    return entry[_NAME_START:end], entry[end:]


class MapCollection(RedisCollection):
    """The base of the types that look up members by name: hashes, sets and sorted sets."""

    SEPARATOR_BYTES: ClassVar[tuple[int, ...]] = (HASH_BYTES,)

    @property
    def map(self) -> TreeMap:
        """The members, by name."""
        return TreeMap(self.tree)


class RedisSet(MapCollection):
    """A set: a name-to-value map whose values are empty."""

    KIND: ClassVar[ValueType] = ValueType.SET

    async def has(self, member: bytes) -> bool:
        """Returns whether `member` is in the set."""
        return await self.map.get(member) is not None

    async def add_all(self, members: Iterable[bytes]) -> int:
        """Adds `members`, and returns how many are new."""
        before = len(self)
        await self.map.update(dict.fromkeys(members, b""))
        return len(self) - before

    async def members(self) -> list[bytes]:
        """Returns all members."""
        return [member for member, _ in await self.map.items()]


class RedisHash(MapCollection):
    """A Redis hash.

    Each stored value begins with a serial number, so that fields can be listed in insertion order.
    The collection's metadata holds the last serial number that was used.
    """

    KIND: ClassVar[ValueType] = ValueType.HASH

    async def get(self, field: bytes) -> bytes | None:
        """Returns the value of `field`, or None."""
        stored = await self.map.get(field)
        return None if stored is None else stored[_SERIAL_BYTES:]

    async def update(self, values: Mapping[bytes, bytes]) -> int:
        """Sets fields, and returns how many are new."""
        serials = {
            field: stored[:_SERIAL_BYTES] for field, stored in await self.map.find_all(values)
        }
        await self.map.update(
            {field: (serials.get(field) or self._next_serial()) + values[field] for field in values}
        )
        return len(values) - len(serials)

    def _next_serial(self) -> bytes:
        serial = (int.from_bytes(self.collection.metadata) + 1) % (1 << 8 * _SERIAL_BYTES)
        self.collection.metadata = serial.to_bytes(_SERIAL_BYTES)
        return self.collection.metadata

    @staticmethod
    def decode_items(items: Iterable[Item]) -> list[Item]:
        """Returns the fields and values of stored `items`, without their serial numbers."""
        return [(field, stored[_SERIAL_BYTES:]) for field, stored in items]

    @classmethod
    def in_insertion_order(cls, items: Iterable[Item]) -> list[Item]:
        """Converts the stored name-value pairs to fields and values, in insertion order."""
        return cls.decode_items(sorted(items, key=lambda item: item[1]))
