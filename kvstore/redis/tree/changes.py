"""Buffers and commits the changes to the pages (stored tree nodes) of one collection.

If only a few pages have changed, they are written as part of the transaction. Otherwise they
are written before the transaction commits.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from kvstore import AsyncClient, AsyncTransaction
from kvstore.redis.tree import layout
from kvstore.redis.tree.cache import TreePage
from kvstore.redis.tree.errors import StalePage
from kvstore.redis.tree.layout import RootLocation
from kvstore.redis.tree.node import TreeNode
from kvstore.redis.tree.root import decode_root

LEASE_S: Final = 600.0
"""How long pages written before the commit are protected from the sweeper."""
_PAGES_PER_LIST: Final = 8192
_PAGES_PER_CALL: Final = 128


class CollectionEdit(NamedTuple):
    """The changes that one command has made to the pages of a collection."""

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

    def write_in_txn(self, txn: AsyncTransaction[bytes]) -> None:
        """Adds all changes to `txn`. Pages are overwritten in place."""
        self._update_registry(txn)
        for number, page in self.written.items():
            txn.put(self.page_key(number), page.data)
        for number in self.deleted:
            txn.delete(self.page_key(number))

    async def write_before_commit(
        self, kv: AsyncClient[bytes], txn: AsyncTransaction[bytes]
    ) -> None:
        """Writes the changed pages ahead of the commit, because there are too many for `txn`.

        The pages get new numbers, and the root in `payload` is updated to refer to them.

        The new pages are first listed as garbage, with a lease that keeps the garbage collector
        (the sweeper) from deleting them for now. `txn` deletes these lists, and lists the old
        pages as garbage instead. So the sweeper deletes the old pages if `txn` commits, and the
        new pages if it does not.
        """
        self._update_registry(txn)
        database = self.location.database
        if self._old_location is not None:
            for name, pages in self._garbage_lists([*self.written, *self.deleted]):
                txn.put(database + layout.GARBAGE + name, pages)
        self._renumber()
        numbers = list(self.written)
        for name, pages in self._garbage_lists(numbers):
            lease, garbage = database + layout.LEASES + name, database + layout.GARBAGE + name
            await kv.put(lease, b"", ttl=LEASE_S)
            await kv.put(garbage, pages)
            if await txn.get(lease) is None:
                raise StalePage("the lease of the new pages has expired")
            txn.delete(lease)
            txn.delete(garbage)
        for start in range(0, len(numbers), _PAGES_PER_CALL):
            batch = numbers[start : start + _PAGES_PER_CALL]
            await kv.put_many(
                {self.page_key(number): self.written[number].data for number in batch}
            )

    def _update_registry(self, txn: AsyncTransaction[bytes]) -> None:
        """Updates the registry entry that tells the sweeper which key holds this collection."""
        entry = self.location.database + layout.REGISTRY + self.id
        if not self.payload:
            txn.delete(entry)
        elif self.location != self._old_location:
            txn.put(entry, self.location.key)

    def _garbage_lists(self, numbers: Sequence[int]) -> Iterator[tuple[bytes, bytes]]:
        """Yields the names and values of new garbage lists that contain the page `numbers`."""
        for start in range(0, len(numbers), _PAGES_PER_LIST):
            pages = layout.encode_garbage_list(numbers[start : start + _PAGES_PER_LIST])
            yield layout.new_garbage_list_name(self.id), pages

    def _renumber(self) -> None:
        """Gives each changed page a new number, and updates the links to it, up to the root.

        Assumes that the parent of every changed page is either the root or a changed page.
        """
        old, self.written = self.written, {}

        def renumbered(node: TreeNode) -> TreeNode:
            if not node.height:
                return node
            node = node.copy_range()
            for index, number in enumerate(node.pages):
                if number in old:
                    child = old[number]
                    page = (
                        TreePage.from_node(renumbered(child.node)) if child.node.height else child
                    )
                    node.pages[index], node.checksums[index] = (
                        layout.new_page_number(),
                        page.checksum,
                    )
                    self.written[node.pages[index]] = page
            return node

        if old:
            root = decode_root(self.payload)
            root.nodes = [renumbered(node) for node in root.nodes]
            self.payload = root.encode()
