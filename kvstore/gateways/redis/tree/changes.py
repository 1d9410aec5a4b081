"""Buffers and commits the changes to the pages (stored tree nodes) of one collection.

If only a few pages have changed, they are written as part of the transaction. Otherwise they
are written before the transaction commits.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from kvstore import AsyncTransaction
from kvstore.gateways.redis.tree import layout
from kvstore.gateways.redis.tree.ahead import StoredPages
from kvstore.gateways.redis.tree.cache import TreePage
from kvstore.gateways.redis.tree.layout import RootLocation
from kvstore.gateways.redis.tree.node import TreeNode
from kvstore.gateways.redis.tree.root import decode_root


class CollectionEdit(NamedTuple):
    """The changes that one save has made to the pages of a collection."""

    id: bytes
    old_location: RootLocation | None
    """The key that held the collection's root before. None if the collection id is new."""
    location: RootLocation
    payload: bytes
    """The new root. Empty if the collection no longer has pages."""
    written: Mapping[int, TreePage]
    deleted: Sequence[int]


class CollectionChanges:
    """The page writes and deletions of one transaction in one collection, merged from the edits of
    its commands.
    """

    def __init__(self, edits: Sequence[CollectionEdit]) -> None:
        self.id, self._old_location = edits[0].id, edits[0].old_location
        self.location, self.payload = edits[-1].location, edits[-1].payload
        self.deleted = {number for edit in edits for number in edit.deleted}
        self.written = {
            number: page
            for edit in edits
            for number, page in edit.written.items()
            if number not in self.deleted
        }

    def page_key(self, page: int) -> bytes:
        """Returns the cluster key of this collection's page with the number `page`."""
        return layout.page_key(self.location.database, self.id, page)

    def as_edit(self) -> CollectionEdit:
        """Returns one edit with the same effect as the merged ones."""
        deleted = list(self.deleted)
        return CollectionEdit(
            self.id, self._old_location, self.location, self.payload, self.written, deleted
        )

    def write_in_txn(self, txn: AsyncTransaction[bytes], deletes_max: int) -> None:
        """Adds all changes to `txn`. Pages are overwritten in place.

        Deleted pages beyond `deletes_max` are left to the sweeper.
        """
        self._update_registry(txn)
        for number, page in self.written.items():
            txn.put(self.page_key(number), page.data)
        deleted = list(self.deleted)
        for number in deleted[:deletes_max]:
            txn.delete(self.page_key(number))
        self._list_as_garbage(txn, deleted[deletes_max:])

    async def write_before_commit(self, stored: StoredPages, txn: AsyncTransaction[bytes]) -> None:
        """Writes the changed pages ahead of the commit, because there are too many for `txn`.

        The pages get new numbers, and the root in `payload` is updated to refer to them. `txn`
        lists the old pages as garbage.
        """
        self._update_registry(txn)
        if self._old_location is not None:
            self._list_as_garbage(txn, [*self.written, *self.deleted])
        await stored.begin_attempt(len(self.written))
        self._renumber(stored)
        await stored.write({number: page.data for number, page in self.written.items()}, txn)

    def _update_registry(self, txn: AsyncTransaction[bytes]) -> None:
        """Updates the registry entry that tells the sweeper which key holds this collection."""
        entry = self.location.database + layout.REGISTRY + self.id
        if not self.payload:
            txn.delete(entry)
        elif self.location != self._old_location:
            txn.put(entry, self.location.key)

    def _list_as_garbage(self, txn: AsyncTransaction[bytes], numbers: Sequence[int]) -> None:
        for name, pages in layout.new_garbage_lists(self.id, numbers):
            txn.put(
                self.location.database + layout.GARBAGE + name, layout.encode_garbage_list(pages)
            )

    def _renumber(self, stored: StoredPages) -> None:
        """Gives each changed page a new number, and updates the links to it, up to the root.

        Assumes that the parent of every changed page is either the root or a changed page.
        """
        old, self.written = self.written, {}
        if old:
            root = decode_root(self.payload)
            root.nodes = [self._renumbered(node, old, stored) for node in root.nodes]
            self.payload = root.encode()

    def _renumbered(
        self, node: TreeNode, old: Mapping[int, TreePage], stored: StoredPages
    ) -> TreeNode:
        if not node.height:
            return node
        node = node.copy_range()
        for index, number in enumerate(node.pages):
            if number in old:
                page = old[number]
                if page.node.height:
                    page = TreePage.from_node(self._renumbered(page.node, old, stored))
                node.pages[index] = stored.number_for(page.checksum)
                node.checksums[index] = page.checksum
                self.written[node.pages[index]] = page
        return node
