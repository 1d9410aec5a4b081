"""The buffered changes to the pages (stored tree nodes) of one collection, and their commit.

A few pages are written within the transaction; many pages are written ahead of it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from kvstore import AsyncClient, AsyncTransaction
from kvstore.redis.tree import layout
from kvstore.redis.tree.cache import Page
from kvstore.redis.tree.errors import StalePage
from kvstore.redis.tree.layout import Place
from kvstore.redis.tree.node import Node
from kvstore.redis.tree.root import decode_root

LEASE_S: Final = 600.0
"""How long pages written before the commit are protected from the sweeper."""
_PAGES_PER_LIST: Final = 8192
_PAGES_PER_CALL: Final = 128


class Edit(NamedTuple):
    """The changes that one command has made to the pages of a collection."""

    id: bytes
    registered: Place | None
    """The key that held the collection's root before. None if the collection id is new."""
    place: Place
    payload: bytes
    """The new root. Empty if the collection no longer has pages."""
    written: Mapping[int, Page]
    deleted: Sequence[int]


class Changes:
    """The page writes and deletions of one transaction in one collection, merged from the edits of
    its commands.
    """

    def __init__(self, edits: Sequence[Edit]) -> None:
        self.id, self._registered = edits[0].id, edits[0].registered
        self.place, self.payload = edits[-1].place, edits[-1].payload
        self.deleted = {number for edit in edits for number in edit.deleted}
        self.written = {
            number: page
            for edit in edits
            for number, page in edit.written.items()
            if number not in self.deleted
        }

    def key(self, page: int) -> bytes:
        """Returns the cluster key of this collection's page with the number `page`."""
        return layout.page_key(self.place.database, self.id, page)

    def write_within(self, txn: AsyncTransaction[bytes]) -> None:
        """Adds all changes to `txn`. Pages are overwritten in place."""
        self._register(txn)
        for number, page in self.written.items():
            txn.put(self.key(number), page.data)
        for number in self.deleted:
            txn.delete(self.key(number))

    async def write_ahead(self, kv: AsyncClient[bytes], txn: AsyncTransaction[bytes]) -> None:
        """Writes the changed pages before the commit, because they are too many for `txn`.

        The pages get new numbers, and the root in `payload` is updated to refer to them. They are
        first listed as garbage, under a lease that keeps the sweeper away for now. `txn` deletes
        these lists, and lists the old pages instead. So the sweeper deletes the right pages whether
        or not `txn` commits.
        """
        self._register(txn)
        database = self.place.database
        if self._registered is not None:
            for name, pages in self._lists([*self.written, *self.deleted]):
                txn.put(database + layout.GARBAGE + name, pages)
        self._renumber()
        numbers = list(self.written)
        for name, pages in self._lists(numbers):
            lease, garbage = database + layout.LEASES + name, database + layout.GARBAGE + name
            await kv.put(lease, b"", ttl=LEASE_S)
            await kv.put(garbage, pages)
            if await txn.get(lease) is None:
                raise StalePage("the lease of the new pages has expired")
            txn.delete(lease)
            txn.delete(garbage)
        for start in range(0, len(numbers), _PAGES_PER_CALL):
            batch = numbers[start : start + _PAGES_PER_CALL]
            await kv.put_many({self.key(number): self.written[number].data for number in batch})

    def _register(self, txn: AsyncTransaction[bytes]) -> None:
        """Updates the registry entry that tells the sweeper which key holds this collection."""
        entry = self.place.database + layout.OWNERS + self.id
        if not self.payload:
            txn.delete(entry)
        elif self.place != self._registered:
            txn.put(entry, self.place.key)

    def _lists(self, numbers: Sequence[int]) -> Iterator[tuple[bytes, bytes]]:
        """Yields the names and values of new garbage lists that contain the page `numbers`."""
        for start in range(0, len(numbers), _PAGES_PER_LIST):
            pages = layout.encode_list(numbers[start : start + _PAGES_PER_LIST])
            yield layout.new_list_name(self.id), pages

    def _renumber(self) -> None:
        """Gives each changed page a new number, and updates the links to it, up to the root.

        This relies on the parent of a changed page always being among the changed pages, or the
        root.
        """
        old, self.written = self.written, {}

        def renumbered(node: Node) -> Node:
            if not node.height:
                return node
            node = node.part()
            for index, number in enumerate(node.pages):
                if number in old:
                    child = old[number]
                    page = Page.of(renumbered(child.node)) if child.node.height else child
                    node.pages[index], node.checksums[index] = layout.new_page(), page.checksum
                    self.written[node.pages[index]] = page
            return node

        if old:
            root = decode_root(self.payload)
            root.nodes = [renumbered(node) for node in root.nodes]
            self.payload = root.encode()
