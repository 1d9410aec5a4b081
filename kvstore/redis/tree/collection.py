"""Opens the B+ trees of a Redis collection for one command, and saves their changes."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from kvstore.redis.tree import layout
from kvstore.redis.tree.cache import Page
from kvstore.redis.tree.changes import Edit
from kvstore.redis.tree.errors import UnreadableCollection
from kvstore.redis.tree.layout import Place
from kvstore.redis.tree.node import Node
from kvstore.redis.tree.pages import Pages
from kvstore.redis.tree.root import Root, decode_root
from kvstore.redis.tree.tree import Tree


class Collection:
    """The B+ trees that store one Redis collection, opened for one command.

    Changes are private until `save`, so a failed command has no effect.
    """

    def __init__(
        self, pages: Pages, place: Place, payload: bytes | None, separators: Sequence[int]
    ) -> None:
        """Opens the collection whose encoded root is `payload`, or a new one if that is None.

        `separator_bytes` has, for each tree, how many leading bytes of an entry its branches store.
        """
        root = decode_root(payload) if payload else Root(b"", b"", [Node() for _ in separators])
        if len(root.nodes) != len(separators):
            raise UnreadableCollection("the collection is damaged: its root has the wrong type")
        self._pages = pages
        self.place = place
        self.exists = payload is not None
        self._id = root.id
        self.metadata = root.metadata
        read = partial(pages.read, place.database, root.id)
        self.trees = [
            Tree(node, length, read, pages.budget)
            for node, length in zip(root.nodes, separators, strict=True)
        ]

    def save(self) -> bytes:
        """Hands the changed pages to the transaction, and returns the root to store with them.

        The collection must not be used afterwards.
        """
        written: dict[int, Page] = {}
        deleted: list[int] = []
        for tree in self.trees:
            tree_written, tree_deleted = tree.seal()
            written |= tree_written
            deleted += tree_deleted
        root = Root(b"", self.metadata, [tree.root for tree in self.trees])
        if any(tree.has_pages for tree in self.trees):
            root.id = self._id or layout.new_id(self.place)
        payload = root.encode()
        if collection_id := root.id or self._id:
            registered = self.place if self._id else None
            kept = payload if root.id else b""
            self._pages.write(Edit(collection_id, registered, self.place, kept, written, deleted))
        return payload
