"""Repairs the Redis collections that have pages, each as a whole.

A root names its pages by number and checksum, so a page is right if its checksum is, no matter
whether the cluster or the backup has it. Only pages that a root needs are ever written. The
backup's garbage, and its lists for the sweeper, stay behind.

The pages belong to the root's id, and after a RENAME they lie in another partition than the root.
So a loss can take either one. A root that the cluster keeps gets its missing pages back. A root of
the backup is written last, and under a new id if the cluster still uses the old one. Gateways
therefore never see half a collection, and may keep running.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from xxhash import xxh3_64_intdigest, xxh3_128_hexdigest

from kvstore import AsyncClient, AsyncTransaction, ConditionFailed, Record
from kvstore.client.outcomes import gather_all
from kvstore.datatools.archive.repair.saved import SavedKeys
from kvstore.datatools.archive.table import BackupTable
from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.bulk.special_keys import collection_id_in, database_of, has_pages
from kvstore.redis.core.layout import pack_value, unpack_value
from kvstore.redis.tree import layout
from kvstore.redis.tree.errors import UnreadableCollection
from kvstore.redis.tree.node import decode_node
from kvstore.redis.tree.pages import PageLink, child_links
from kvstore.redis.tree.root import decode_root

_PAGES_AT_ONCE: Final = 64
_NEW_ID_DIGITS: Final = 24
"""The length of the random end of an id (`layout.new_collection_id`)."""


@dataclass(frozen=True, slots=True)
class _Tree:
    """A root's value, and where its pages are."""

    value: bytes
    database: bytes
    id: bytes

    @property
    def entry_key(self) -> bytes:
        return self.database + layout.REGISTRY + self.id

    def page_key(self, number: int) -> bytes:
        return layout.page_key(self.database, self.id, number)


class _Page(NamedTuple):
    number: int
    data: bytes | None
    """None if neither the cluster nor the backup has the right version."""
    current: Record | None
    """What the cluster has under the page's key."""

    @property
    def is_in_place(self) -> bool:
        return self.current is not None and self.current.value == self.data


class Survey(NamedTuple):
    """Where the pages of a collection can be found."""

    in_place: int
    in_backup: int
    missing: int


class Collections:
    """The collections of a cluster and of a backup. Call `find_roots` before `put`."""

    def __init__(self, client: AsyncClient, saved: SavedKeys, roots: BackupTable) -> None:
        """`roots` must be empty."""
        self._client, self._saved, self._roots = client, saved, roots

    async def find_roots(self) -> None:
        """Notes the cluster's roots. The registry cannot tell, because it may be lost."""
        for database in sorted(filter(self._saved.is_mirrored, self._saved.databases)):
            scan = self._client.scan_records(start=database, end=database + layout.RESERVED)
            async with aclosing(scan):
                async for key, record in scan:
                    if has_pages(record):
                        self._roots.add_values([(self._tree(key, record.value).entry_key, key)])

    def roots_at_risk(self) -> Iterator[bytes]:
        """Yields the keys of the cluster's collections whose pages are in a wanted partition."""
        for entry_key, record in self._roots.records():
            if self._saved.partition_of(entry_key) in self._saved.partitions:
                yield record.value

    def saved_version(self, key: bytes, current: Record) -> Record | None:
        """Returns the backup's root of the collection that the cluster has as `current`."""
        tree = self._tree(key, current.value)
        entry = self._saved.table.get(tree.entry_key)
        root = self._saved.table.get(tree.database + entry.value if entry else key)
        return root if root and collection_id_in(root.value) == tree.id else None

    async def survey(self, key: bytes, value: bytes) -> Survey:
        """Counts the pages that the root `value` needs."""
        in_place = in_backup = missing = 0
        try:
            async for pages in self._pages(self._tree(key, value)):
                in_place += sum(each.is_in_place for each in pages)
                missing += sum(each.data is None for each in pages)
                in_backup += sum(not (each.data is None or each.is_in_place) for each in pages)
        except UnreadableCollection:
            missing += 1
        return Survey(in_place, in_backup, missing)

    async def complete(self, key: bytes, current: Record) -> None:
        """Writes the pages that the cluster's root `current` lacks."""
        tree = self._tree(key, current.value)
        async for pages in self._pages(tree):
            if lacking := [each for each in pages if each.data and not each.is_in_place]:
                if await self._client.get(key) != current.value:
                    return  # its pages have changed with it
                await gather_all(self._put_page(tree, each) for each in lacking)

    async def register(self, key: bytes, current: Record) -> None:
        """Points the registry to `key`. With a wrong entry, the sweeper would delete the pages."""
        tree = self._tree(key, current.value)
        name = key.removeprefix(tree.database)

        async def correct(txn: AsyncTransaction[bytes]) -> None:
            if collection_id_in(await txn.get(key) or b"") == tree.id:
                txn.put(tree.entry_key, name)

        if await self._client.get(tree.entry_key) != name:
            await self._client.run(correct)

    async def put(self, row: Row[bytes], current: Record | None) -> bool:
        """Writes a collection of the backup, none of whose pages is missing, if the cluster still
        has `current` under its key. Returns whether it did."""
        old = self._tree(row.key, row.value)
        new = await self._with_unused_id(old)
        is_whole = True
        async for pages in self._pages(old):
            found = {new.page_key(each.number): each.data for each in pages if each.data}
            is_whole &= len(found) == len(pages)  # a gateway may have changed one meanwhile
            await self._client.put_many(found)

        async def commit(txn: AsyncTransaction[bytes]) -> bool:
            # Even without the root, the entry is needed: it leads the sweeper to the pages.
            txn.put(new.entry_key, row.key.removeprefix(new.database))
            if not is_whole or (await txn.get_many_records([row.key])).get(row.key) != current:
                return False
            txn.put(row.key, new.value, ttl=row.ttl_ms / 1000 or None)
            return True

        return await self._client.run(commit)

    async def parts(self, key: bytes, current: Record) -> AsyncGenerator[list[Row[bytes]], None]:
        """Yields the pages and the registry entry that belong to the cluster's root `current`."""
        tree = self._tree(key, current.value)
        with suppress(UnreadableCollection):
            async for pages in self._pages(tree):
                yield [Row(tree.page_key(each.number), each.data) for each in pages if each.data]
        yield [Row(tree.entry_key, key.removeprefix(tree.database))]

    def _tree(self, key: bytes, value: bytes) -> _Tree:
        known = (each for each in self._saved.databases if key.startswith(each))
        database = max(known, key=len, default=database_of(key))
        return _Tree(value, database, collection_id_in(value))

    async def _with_unused_id(self, tree: _Tree) -> _Tree:
        """Returns `tree` under an id whose pages no root uses, and no sweeper deletes.

        Ids are derived from each other, so a repeated repair reuses the pages that it has left.
        """
        kind, payload = unpack_value(tree.value)
        root = decode_root(payload)
        while await self._is_in_use(tree):
            digits = xxh3_128_hexdigest(tree.value)[:_NEW_ID_DIGITS].encode()
            root.id = root.id[: root.id.index(b"}") + 1] + digits
            tree = _Tree(pack_value(kind, root.encode()), tree.database, root.id)
        return tree

    async def _is_in_use(self, tree: _Tree) -> bool:
        if self._roots.get(tree.entry_key) or await self._client.get(tree.entry_key) is not None:
            return True
        lists = self._client.scan_keys(prefix=tree.database + layout.GARBAGE + tree.id, limit=1)
        return bool([key async for key in lists])

    async def _pages(self, tree: _Tree) -> AsyncGenerator[list[_Page], None]:
        """Yields the pages below a root, in batches. Raises UnreadableCollection."""
        links = child_links(decode_root(unpack_value(tree.value)[1]).nodes)
        while links:
            pages = await self._read(tree, links[-_PAGES_AT_ONCE:])
            del links[-_PAGES_AT_ONCE:]
            links += child_links(decode_node(each.data)[0] for each in pages if each.data)
            yield pages

    async def _read(self, tree: _Tree, links: Sequence[PageLink]) -> list[_Page]:
        found = await self._client.get_many_records(tree.page_key(number) for number, _ in links)
        pages = []
        for number, checksum in links:
            key = tree.page_key(number)
            versions = (each.value for each in (found.get(key), self._saved.table.get(key)) if each)
            data = next((each for each in versions if xxh3_64_intdigest(each) == checksum), None)
            pages.append(_Page(number, data, found.get(key)))
        return pages

    async def _put_page(self, tree: _Tree, page: _Page) -> None:
        revision = 0 if page.current is None else page.current.mod_revision
        with suppress(ConditionFailed):
            await self._client.put(
                tree.page_key(page.number), page.data or b"", if_revision=revision
            )
