"""The pages that one attempt of a transaction reads and writes."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest

from kvstore import AsyncClient, AsyncTransaction
from kvstore.redis.tree import layout
from kvstore.redis.tree.budget import Budget
from kvstore.redis.tree.cache import Page, PageCache
from kvstore.redis.tree.changes import Changes, Edit
from kvstore.redis.tree.errors import ElementTooLarge, StalePage
from kvstore.redis.tree.layout import Place
from kvstore.redis.tree.node import Node, decode_node
from kvstore.redis.tree.root import decode_root

COMMIT_PAGES_MAX: Final = 512
COMMIT_BYTES_MAX: Final = 2 << 20
"""Pages beyond this size are written before the commit.

It is half of what a partition accepts in one transaction.
"""
_PAGES_PER_READ: Final = 64

Link = tuple[int, int]
"""The number and the checksum of a page."""


class NewRoot(NamedTuple):
    """Tells the transaction to replace a collection's encoded root `old` by `new`.

    This applies only if the key at `place` still holds `old`.
    """

    place: Place
    old: bytes
    new: bytes


class Pages:
    """Reads the pages (stored tree nodes) of collections, and buffers changes until `flush`.

    Pages are read outside the transaction, so its commit validates only the root of each
    collection. That is safe because every change rewrites the root, and each node holds the
    checksums of its children.
    """

    def __init__(self, kv: AsyncClient[bytes], cache: PageCache, value_bytes_max: int) -> None:
        self._kv = kv
        self._cache = cache
        self._value_bytes_max = value_bytes_max
        self._seen: dict[tuple[bytes, int], Page] = {}
        """The pages that were read or written, by key and checksum."""
        self.budget = Budget()
        self.edits: list[Edit] = []
        """The buffered page changes. Removing edits from the end of the list undoes them."""

    async def read(
        self, database: bytes, collection_id: bytes, links: Sequence[Link]
    ) -> list[Page]:
        """Returns the collection's pages that `links` name by number and checksum.

        Raises StalePage if a page is missing or has another checksum.
        """
        wanted = [(layout.page_key(database, collection_id, n), checksum) for n, checksum in links]
        missing = [version for version in wanted if not self._has(*version)]
        for start in range(0, len(missing), _PAGES_PER_READ):
            batch = missing[start : start + _PAGES_PER_READ]
            found = await self._kv.get_many([key for key, _ in batch])
            for key, checksum in batch:
                data = found.get(key)
                if data is None or xxh3_64_intdigest(data) != checksum:
                    raise StalePage(f"page {key!r} is missing or damaged; delete its collection")
                page = Page(decode_node(data)[0], data, checksum)
                self._cache.put(key, page)
                self._keep(key, page)
        return [self._seen[version] for version in wanted]

    def _has(self, key: bytes, checksum: int) -> bool:
        """Returns whether this version of a page is loaded, loading it from the cache if it is
        there.
        """
        if (key, checksum) in self._seen:
            return True
        page = self._cache.get(key, checksum)
        if page is not None:
            self._keep(key, page)
        return page is not None

    def _keep(self, key: bytes, page: Page) -> None:
        self.budget.hold(len(page.data))
        self._seen[key, page.checksum] = page

    def write(self, edit: Edit) -> None:
        """Buffers one command's page changes. Raises ElementTooLarge if a page exceeds the
        cluster's limit on the size of a value.
        """
        if any(len(page.data) > self._value_bytes_max for page in edit.written.values()):
            raise ElementTooLarge(
                f"element exceeds maximum allowed size ({self._value_bytes_max} bytes with its "
                "header, the cluster's --value-bytes-max)"
            )
        for number, page in edit.written.items():
            self._keep(layout.page_key(edit.place.database, edit.id, number), page)
        self.edits.append(edit)

    def rename(self, payload: bytes, source: Place, target: Place) -> None:
        """Records that the collection with root `payload` moves to another key of its database."""
        if collection_id := decode_root(payload).id:
            self.write(Edit(collection_id, source, target, payload, {}, ()))

    async def copy(self, payload: bytes, source: Place, target: Place) -> bytes:
        """Copies the pages of the root `payload`, and returns the root to store at `target`."""
        root = decode_root(payload)
        if not root.id:
            return payload
        copied: dict[int, Page] = {}
        level = root.nodes
        while links := links_below(level):
            pages = await self.read(source.database, root.id, links)
            copied.update((number, page) for (number, _), page in zip(links, pages, strict=True))
            level = [page.node for page in pages]
        root.id = layout.new_id(target)
        payload = root.encode()
        self.write(Edit(root.id, None, target, payload, copied, ()))
        return payload

    async def flush(self, txn: AsyncTransaction[bytes]) -> list[NewRoot]:
        """Adds the buffered page changes to `txn`, and returns the roots that must be replaced.

        If there are too many pages for one commit, they are written beforehand under new numbers.
        Only then does the root of a collection change here.
        """
        edits_by_id: dict[bytes, list[Edit]] = {}
        for edit in self.edits:
            edits_by_id.setdefault(edit.id, []).append(edit)
        new_roots = []
        pages_left, bytes_left = COMMIT_PAGES_MAX, COMMIT_BYTES_MAX
        for changes in map(Changes, edits_by_id.values()):
            count = len(changes.written) + len(changes.deleted)
            size = sum(len(page.data) for page in changes.written.values())
            if count <= pages_left and size <= bytes_left:
                pages_left, bytes_left = pages_left - count, bytes_left - size
                changes.write_within(txn)
            else:
                old = changes.payload
                await changes.write_ahead(self._kv, txn)
                if changes.payload != old:
                    new_roots.append(NewRoot(changes.place, old, changes.payload))
            for number, page in changes.written.items():
                self._cache.put(changes.key(number), page)
            for number in changes.deleted:
                self._cache.discard(changes.key(number))
        return new_roots


def links_below(nodes: Iterable[Node]) -> list[Link]:
    """Returns the links to all children of `nodes`."""
    return [link for node in nodes for link in zip(node.pages, node.checksums, strict=True)]
