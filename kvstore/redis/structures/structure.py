"""The base class of all types, and the simplest of them: the list."""

from __future__ import annotations

from typing import ClassVar

from kvstore.redis.core.layout import Kind
from kvstore.redis.tree.collection import Collection


class Structure:
    """A collection of one Redis type."""

    KIND: ClassVar[Kind]
    SEPARATORS: ClassVar[tuple[int, ...]]
    """For each tree of the type, how many bytes of an entry its branches keep."""

    def __init__(self, key: bytes, collection: Collection) -> None:
        self.key = key
        self.collection = collection
        self.tree = collection.trees[0]

    def __len__(self) -> int:
        return len(self.tree)


class List(Structure):
    """A list. The entries of its tree are the elements, in their order."""

    KIND = Kind.LIST
    SEPARATORS = (0,)
