"""The base class of all collection types, and the simplest type: the list."""

from typing import ClassVar, Final

from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.tree.collection import StoredCollection
from kvstore.gateways.redis.tree.tree import CountedTree

_ENTRIES_PER_LOOKUP: Final = 24
"""Finding or changing one entry costs about as much as scanning this many entries."""


def is_full_scan_faster(count: int, tree: CountedTree) -> bool:
    """Returns whether scanning all of `tree` is faster than `count` lookups."""
    return count > 1 and count * _ENTRIES_PER_LOOKUP > len(tree)


class RedisCollection:
    """The base of the Redis collection types. Each interprets the B+ trees stored under a key."""

    KIND: ClassVar[ValueType]
    SEPARATOR_BYTES: ClassVar[tuple[int, ...]]
    """For each tree of the type, how many bytes of an entry its branches keep."""

    def __init__(self, key: bytes, collection: StoredCollection) -> None:
        self.key = key
        self.collection = collection
        self.tree = collection.trees[0]

    def __len__(self) -> int:
        return len(self.tree)


class RedisList(RedisCollection):
    """A list. The entries of its tree are the elements, in their order."""

    KIND: ClassVar[ValueType] = ValueType.LIST
    SEPARATOR_BYTES: ClassVar[tuple[int, ...]] = (0,)
