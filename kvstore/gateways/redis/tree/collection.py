"""Opens the B+ trees of a Redis collection, and saves their changes."""

from collections.abc import Sequence
from functools import partial

from kvstore.gateways.redis.tree.cache import TreePage
from kvstore.gateways.redis.tree.changes import CollectionEdit
from kvstore.gateways.redis.tree.errors import UnreadableCollection
from kvstore.gateways.redis.tree.layout import RootLocation
from kvstore.gateways.redis.tree.node import TreeNode
from kvstore.gateways.redis.tree.pages import PageBuffer
from kvstore.gateways.redis.tree.root import VERSION_1_TREES_MAX, CollectionRoot
from kvstore.gateways.redis.tree.tree import CountedTree


class StoredCollection:
    """The B+ trees that store one Redis collection.

    Changes are private until `save`, so a failed command has no effect.
    """

    def __init__(
        self,
        pages: PageBuffer,
        location: RootLocation,
        payload: bytes | None,
        separator_bytes: Sequence[int],
    ) -> None:
        """Opens the collection whose encoded root is `payload`; None creates a collection.

        `separator_bytes` has one number for each tree of the collection: the length of the
        entry prefix that the tree's branch nodes store as a separator.
        """
        root = (
            pages.cache.decode_root(location, payload)
            if payload
            else CollectionRoot(b"", b"", [TreeNode() for _ in separator_bytes])
        )
        if len(root.nodes) == 1 and len(separator_bytes) > VERSION_1_TREES_MAX:
            root.nodes += [TreeNode() for _ in separator_bytes[1:]]  # a stream without groups
        if len(root.nodes) != len(separator_bytes):
            raise UnreadableCollection("the collection is damaged: its root has the wrong type")
        self._pages = pages
        self.location = location
        self.exists = payload is not None
        self._id = root.id
        self.metadata = root.metadata
        self.largest_page_bytes = 0
        """The size of the largest page that `save` has written. The caller must check it."""
        read = partial(pages.read, location.database, root.id)
        self.trees = [
            CountedTree(node, length, read, pages.budget)
            for node, length in zip(root.nodes, separator_bytes, strict=True)
        ]

    def save(self) -> bytes:
        """Hands the changed pages to the transaction, and returns the root to store with them.

        The collection must not be used afterwards.
        """
        written: dict[int, TreePage] = {}
        deleted: list[int] = []
        for tree in self.trees:
            tree_written, tree_deleted = tree.finalize()
            written |= tree_written
            deleted += tree_deleted
        for page in written.values():
            self.largest_page_bytes = max(self.largest_page_bytes, len(page.data))
        root = CollectionRoot(b"", self.metadata, [tree.root for tree in self.trees])
        if len(self.trees) > VERSION_1_TREES_MAX and not any(map(len, self.trees[1:])):
            del root.nodes[1:]  # a stream without groups keeps version 1
        if any(tree.has_pages for tree in self.trees):
            root.id = self._id or self._pages.new_id(self.location)
        payload = root.encode()
        self._pages.cache.put_root(self.location, payload, root)
        if collection_id := root.id or self._id:
            old_location = self.location if self._id else None
            kept = payload if root.id else b""
            self._pages.write(
                CollectionEdit(collection_id, old_location, self.location, kept, written, deleted)
            )
        return payload
