"""The pages that one attempt of a transaction reads and writes."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from xxhash import xxh3_64_intdigest

from kvstore import AsyncTransaction
from kvstore.gateways.redis.tree import layout
from kvstore.gateways.redis.tree.ahead import PagesAhead
from kvstore.gateways.redis.tree.budget import WorkBudget
from kvstore.gateways.redis.tree.cache import PageCache, TreePage
from kvstore.gateways.redis.tree.changes import CollectionChanges, CollectionEdit
from kvstore.gateways.redis.tree.errors import StalePage
from kvstore.gateways.redis.tree.layout import RootLocation
from kvstore.gateways.redis.tree.node import TreeNode, decode_node
from kvstore.gateways.redis.tree.root import decode_root

COMMIT_PAGES_MAX: Final = 512
COMMIT_BYTES_MAX: Final = 2 << 20
"""Pages beyond this size are written before the commit.

It is half of what a partition accepts in one transaction.
"""
_PAGES_PER_READ: Final = 64

PageLink = tuple[int, int]
"""The number and the checksum of a page."""


class PageSource(Protocol):
    """Where pages are read: the cluster, or a snapshot of it."""

    async def get_many(self, keys: Sequence[bytes]) -> Mapping[bytes, bytes]:
        """Returns the values of the `keys` that exist."""


class RootUpdate(NamedTuple):
    """Tells the transaction to replace a collection's encoded root `old` by `new`.

    This applies only if the key at `location` still holds `old`.
    """

    location: RootLocation
    old: bytes
    new: bytes


class PageBuffer:
    """Reads the pages (stored tree nodes) of collections; buffers changes until `flush`.

    Pages are read outside the transaction, so the commit validates only the root of each
    collection's tree. That is enough, because every change rewrites the root, and each tree
    node holds the checksums of its children.
    """

    def __init__(self, source: PageSource, cache: PageCache, ahead: PagesAhead) -> None:
        self._source = source
        self.ahead = ahead
        self._new_ids: set[bytes] = set()
        self.cache = cache
        self._loaded: dict[tuple[bytes, int], TreePage] = {}
        """The pages that were read or written, by key and checksum."""
        self._stored: set[tuple[bytes, int]] = set()
        """The loaded pages that were read."""
        self.budget = WorkBudget()
        self.edits: list[CollectionEdit] = []
        """The buffered page changes, in order."""

    async def read(
        self, database: bytes, collection_id: bytes, links: Sequence[PageLink]
    ) -> list[TreePage]:
        """Returns the collection's pages that `links` name by number and checksum.

        Raises StalePage if a page is missing or has another checksum.
        """
        wanted = [(layout.page_key(database, collection_id, n), checksum) for n, checksum in links]
        missing = [version for version in wanted if not self._load_from_cache(*version)]
        for start in range(0, len(missing), _PAGES_PER_READ):
            batch = missing[start : start + _PAGES_PER_READ]
            found = await self._source.get_many([key for key, _ in batch])
            for key, checksum in batch:
                data = found.get(key)
                if data is None or xxh3_64_intdigest(data) != checksum:
                    raise StalePage(
                        f"page {key!r} is missing or damaged; unless a restore or a mirror is"
                        " still writing it, restore or delete its collection"
                    )
                page = TreePage(decode_node(data)[0], data, checksum)
                self.cache.put(key, page)
                self._add_loaded(key, page)
                self._stored.add((key, checksum))
        return [self._loaded[version] for version in wanted]

    def _load_from_cache(self, key: bytes, checksum: int) -> bool:
        """Returns whether this version of a page is loaded, loading it from the cache if it is
        there.
        """
        if (key, checksum) in self._loaded:
            return True
        page = self.cache.get(key, checksum)
        if page is not None:
            self._add_loaded(key, page)
            self._stored.add((key, checksum))
        return page is not None

    def _add_loaded(self, key: bytes, page: TreePage) -> None:
        if (key, page.checksum) not in self._loaded:
            self.budget.charge_page(len(page.data))
            self._loaded[key, page.checksum] = page

    def new_id(self, location: RootLocation) -> bytes:
        """Returns the id for a new collection at `location`."""
        collection_id = self.ahead.id_for(location)
        if collection_id in self._new_ids:
            collection_id = layout.new_collection_id(location)
        self._new_ids.add(collection_id)
        return collection_id

    def write(self, edit: CollectionEdit) -> None:
        """Buffers the page changes of `edit`."""
        for number, page in edit.written.items():
            self._add_loaded(layout.page_key(edit.location.database, edit.id, number), page)
        self.edits.append(edit)

    def roll_back(self, count: int) -> None:
        """Undoes all edits but the first `count`."""
        self._new_ids -= {edit.id for edit in self.edits[count:] if edit.old_location is None}
        del self.edits[count:]

    def compact(self, count: int) -> None:
        """Merges the edits after the first `count`, and frees the page versions that they drop."""
        self.edits[count:] = [changes.as_edit() for changes in _merge(self.edits[count:])]
        kept = {version: self._loaded[version] for version in self._stored}
        for edit in self.edits:
            for number, page in edit.written.items():
                kept[layout.page_key(edit.location.database, edit.id, number), page.checksum] = page
        self._loaded = kept
        self.budget.page_bytes = sum(len(page.data) for page in kept.values())

    def rename(self, payload: bytes, source: RootLocation, target: RootLocation) -> None:
        """Records that the collection with root `payload` moves to another key of its database."""
        if collection_id := decode_root(payload).id:
            self.write(CollectionEdit(collection_id, source, target, payload, {}, ()))

    async def copy(self, payload: bytes, source: RootLocation, target: RootLocation) -> bytes:
        """Copies the pages of the collection at `source` to a new collection at `target`.

        `payload` is the collection's encoded root. Returns the encoded root of the copy, which
        the caller must store at `target`.
        """
        root = decode_root(payload)
        if not root.id:
            return payload
        copied: dict[int, TreePage] = {}
        level = root.nodes
        while links := child_links(level):
            pages = await self.read(source.database, root.id, links)
            copied.update((number, page) for (number, _), page in zip(links, pages, strict=True))
            level = [page.node for page in pages]
        root.id = self.new_id(target)
        payload = root.encode()
        self.write(CollectionEdit(root.id, None, target, payload, copied, ()))
        return payload

    async def flush(self, txn: AsyncTransaction[bytes]) -> list[RootUpdate]:
        """Adds the buffered page changes to `txn`, and returns the roots that must be replaced.

        If a collection has too many changed pages for one commit, they are written before the
        commit, under new page numbers. Its root must then be replaced to point to those pages.
        In all other cases, flushing leaves the root unchanged.
        """
        new_roots = []
        pages_left, bytes_left = COMMIT_PAGES_MAX, COMMIT_BYTES_MAX
        for changes in _merge(self.edits):
            size = sum(len(page.data) for page in changes.written.values())
            if len(changes.written) <= pages_left and size <= bytes_left:
                pages_left, bytes_left = pages_left - len(changes.written), bytes_left - size
                changes.write_in_txn(txn, pages_left)
                pages_left = max(0, pages_left - len(changes.deleted))
            else:
                old = changes.payload
                stored = self.ahead.of(changes.location.database, changes.id)
                await changes.write_before_commit(stored, txn)
                if changes.payload != old:
                    new_roots.append(RootUpdate(changes.location, old, changes.payload))
            for number, page in changes.written.items():
                self.cache.put(changes.page_key(number), page)
            for number in changes.deleted:
                self.cache.discard(changes.page_key(number))
        return new_roots


def _merge(edits: Iterable[CollectionEdit]) -> list[CollectionChanges]:
    """Returns the merged changes of each collection."""
    edits_by_id: dict[bytes, list[CollectionEdit]] = {}
    for edit in edits:
        edits_by_id.setdefault(edit.id, []).append(edit)
    return [CollectionChanges(each) for each in edits_by_id.values()]


def child_links(nodes: Iterable[TreeNode]) -> list[PageLink]:
    """Returns the links to all children of `nodes`."""
    return [link for node in nodes for link in zip(node.pages, node.checksums, strict=True)]
