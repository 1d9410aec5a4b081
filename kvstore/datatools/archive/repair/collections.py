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

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass
from enum import Enum, auto
from itertools import islice
from typing import Final, NamedTuple, TypeVar

from xxhash import xxh3_64_intdigest, xxh3_128_hexdigest

from kvstore import AsyncClient, AsyncTransaction, ConditionFailed, Record
from kvstore.client.outcomes import gather_all
from kvstore.datatools.archive.repair.saved import SavedKeys
from kvstore.datatools.archive.table import BackupTable
from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.bulk.special_keys import (
    KeyKind,
    collection_id_in,
    database_of,
    has_pages,
    kind_of,
)
from kvstore.redis.core.layout import pack_value, unpack_value
from kvstore.redis.tree import layout
from kvstore.redis.tree.errors import UnreadableCollection
from kvstore.redis.tree.node import decode_node
from kvstore.redis.tree.pages import PageLink, child_links
from kvstore.redis.tree.root import decode_root

T = TypeVar("T")

_COLLECTIONS_AT_ONCE: Final = 16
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


class Remedy(Enum):
    """What a backup can do for a collection of the cluster."""

    UNNEEDED = auto()
    ADD_PAGES = auto()
    GO_BACK = auto()
    """All pages are lost, and the backup has an older version of the collection."""
    REAPPLY = auto()
    """The collection was deleted, renamed or replaced later, and that write is lost too."""
    IMPOSSIBLE = auto()


class Diagnosis(NamedTuple):
    """The state of a collection whose root in the cluster is `current`."""

    remedy: Remedy
    current: Record
    older: Row[bytes] | None = None
    """The version for `GO_BACK`."""


class _IdTaken(Exception):
    """Another repair has committed a collection under the id that this repair had chosen."""


class Databases:
    """The prefixes of the Redis databases that have large collections."""

    def __init__(self, certain: Iterable[bytes]) -> None:
        self._certain = set(certain)
        self._guessed: set[bytes] = set()
        """Only a page shows its database, and a database may have lost all its pages."""

    def __iter__(self) -> Iterator[bytes]:
        return iter(sorted(self._certain | self._guessed))

    def note(self, key: bytes, record: Record) -> None:
        """Takes any key of the cluster."""
        if kind_of(key, None) is KeyKind.PAGE:
            self._certain.add(database_of(key))
        elif has_pages(record) and database_of(key) != key:
            self._guessed.add(database_of(key))

    def of(self, key: bytes) -> bytes:
        """Returns the database of the root `key`."""
        known = [each for each in self._certain if key.startswith(each)]
        return max(known, key=len, default=database_of(key))


async def for_each(items: Iterable[T], work: Callable[[T], Awaitable[None]]) -> None:
    """Works on collections, a few at a time."""
    rest = iter(items)
    while True:
        some = list(islice(rest, _COLLECTIONS_AT_ONCE))
        if not some:
            return
        await gather_all(map(work, some))


class Collections:
    """The collections of a cluster and of a backup. Call `find_roots` before `put`."""

    def __init__(
        self, client: AsyncClient, saved: SavedKeys, databases: Databases, roots: BackupTable
    ) -> None:
        """`roots` must be empty."""
        self._client = client
        self._saved = saved
        self._databases = databases
        self._roots = roots

    async def find_roots(self, *, reapplies: bool = False) -> None:
        """Notes the cluster's roots. The registry cannot tell, because it may be lost.

        Two roots share their pages if only half of a RENAME has survived. If the repair `reapplies`
        the other half, the pages belong to the root that stays.
        """
        for database in self._databases:
            if not database.startswith(self._saved.prefixes):
                continue
            scan = self._client.scan_records(start=database, end=database + layout.RESERVED)
            async with aclosing(scan):
                async for key, record in scan:
                    if has_pages(record):
                        self._note_root(key, record, reapplies=reapplies)

    def _note_root(self, key: bytes, root: Record, *, reapplies: bool) -> None:
        entry_key = self._tree(key, root.value).entry_key
        is_shared = self._roots.get(entry_key) is not None
        if is_shared and reapplies and self._has_lost_its_removal(key, root):
            return
        self._roots.add_values([(entry_key, key)])

    def _has_lost_its_removal(self, key: bytes, root: Record) -> bool:
        """Returns whether a lost write has deleted, renamed or replaced the collection `key`."""
        if not self._saved.is_outdated(key, root):
            return False
        row = self._saved.row_of(key)
        return row is None or collection_id_in(row.value) != collection_id_in(root.value)

    async def hand_over(self, key: bytes, root: Record) -> None:
        """Registers any other root that shares the pages of `key`. Call before `key` is replaced,
        or the sweeper would delete those pages."""
        owner = self._roots.get(self._tree(key, root.value).entry_key)
        if owner is not None and owner.value != key:
            await self.register(owner.value, root)

    def roots_at_risk(self) -> Iterator[bytes]:
        """Yields the keys of the cluster's collections whose pages are in a wanted partition."""
        for entry_key, record in self._roots.records():
            if self._saved.partition_of(entry_key) in self._saved.partitions:
                yield record.value

    async def diagnose(self, key: bytes) -> Diagnosis | None:
        """Examines the cluster's collection `key`. Returns None if it is gone, or is changing."""
        current = await self._client.get_record(key)
        if current is None or not has_pages(current):
            return None
        pages = await self.survey(key, current.value)
        if not pages.missing:
            return Diagnosis(Remedy.ADD_PAGES if pages.in_backup else Remedy.UNNEEDED, current)
        if await self._client.get(key) != current.value:
            return None  # a gateway that has just changed the collection has changed its pages too
        return await self._find_substitute(key, current, pages)

    async def _find_substitute(self, key: bytes, current: Record, pages: Survey) -> Diagnosis:
        """Looks for a replacement of a collection whose `pages` nobody has completely."""
        if self._has_lost_its_removal(key, current):
            return Diagnosis(Remedy.REAPPLY, current)
        older = self._saved_version(key, current)
        if older is None or pages.in_place:
            return Diagnosis(Remedy.IMPOSSIBLE, current)
        older_pages = await self.survey(key, older.value)
        if older_pages.missing:
            return Diagnosis(Remedy.IMPOSSIBLE, current)
        return Diagnosis(Remedy.GO_BACK, current, older)

    def _saved_version(self, key: bytes, current: Record) -> Row[bytes] | None:
        """Returns the backup's version of the collection that the cluster has as `current`."""
        tree = self._tree(key, current.value)
        entry = self._saved.table.get(tree.entry_key)
        saved_key = key if entry is None else tree.database + entry.value
        root = self._saved.table.get(saved_key)
        if root is None or collection_id_in(root.value) != tree.id:
            return None
        return self._saved.row_now(key, root)

    async def survey(self, key: bytes, value: bytes) -> Survey:
        """Counts the pages that the root `value` needs."""
        in_place = in_backup = missing = 0
        try:
            async for pages in self._pages(self._tree(key, value)):
                for page in pages:
                    if page.data is None:
                        missing += 1
                    elif page.is_in_place:
                        in_place += 1
                    else:
                        in_backup += 1
        except UnreadableCollection:
            missing += 1
        return Survey(in_place, in_backup, missing)

    async def complete(self, key: bytes, current: Record) -> bool:
        """Writes the pages that the cluster's root `current` lacks. Returns False if a gateway has
        changed the collection meanwhile."""
        tree = self._tree(key, current.value)
        async for pages in self._pages(tree):
            lacking = [each for each in pages if each.data and not each.is_in_place]
            if not lacking:
                continue
            if await self._client.get(key) != current.value:
                return False  # its pages have changed with it
            await gather_all(self._put_page(tree, each) for each in lacking)
        return True

    async def register(self, key: bytes, current: Record) -> None:
        """Points the registry to `key`. With a wrong entry, the sweeper would delete the pages."""
        tree = self._tree(key, current.value)
        if tree.database not in self._saved.databases:
            return  # the repair has written no page there
        name = key.removeprefix(tree.database)

        async def correct(txn: AsyncTransaction[bytes]) -> None:
            root = await txn.get(key)
            if root is not None and collection_id_in(root) == tree.id:
                txn.put(tree.entry_key, name)

        if await self._client.get(tree.entry_key) != name:
            await self._client.run(correct)

    async def put(self, row: Row[bytes], current: Record | None) -> bool:
        """Writes a collection of the backup, none of whose pages is missing, if the cluster still
        has `current` under its key. Returns whether it did."""
        old = self._tree(row.key, row.value)
        while True:
            new = await self._with_unused_id(old)
            with suppress(_IdTaken):
                is_whole = await self._copy_pages(old, new)
                return await self._put_root(row, current, new, is_whole=is_whole)

    async def _copy_pages(self, old: _Tree, new: _Tree) -> bool:
        """Returns False if a gateway has changed a page that only the cluster had."""
        is_whole = True
        async for pages in self._pages(old):
            keys = {each.number: new.page_key(each.number) for each in pages}
            # A page that is read while the id is unused, and has not changed since, is nobody's.
            found = await self._client.get_many_records(keys.values())
            if await self._client.get(new.entry_key) is not None:
                raise _IdTaken
            copies = [each._replace(current=found.get(keys[each.number])) for each in pages]
            await gather_all(self._put_page(new, each) for each in copies if each.data)
            if not all(each.data for each in pages):
                is_whole = False
        return is_whole

    async def _put_root(
        self, row: Row[bytes], current: Record | None, new: _Tree, *, is_whole: bool
    ) -> bool:
        async def commit(txn: AsyncTransaction[bytes]) -> bool:
            if await txn.get(new.entry_key) is not None:
                raise _IdTaken
            # Even without the root, the entry is needed: it leads the sweeper to the pages.
            txn.put(new.entry_key, row.key.removeprefix(new.database))
            if not is_whole:
                return False
            records = await txn.get_many_records([row.key])
            if records.get(row.key) != current:
                return False
            txn.put(row.key, new.value, ttl=row.ttl_ms / 1000 if row.ttl_ms else None)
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
        return _Tree(value, self._databases.of(key), collection_id_in(value))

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
        if self._roots.get(tree.entry_key) is not None:
            return True
        if await self._client.get(tree.entry_key) is not None:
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
            current = found.get(key)
            data = None
            for version in (current, self._saved.table.get(key)):
                if version is not None and xxh3_64_intdigest(version.value) == checksum:
                    data = version.value
            pages.append(_Page(number, data, current))
        return pages

    async def _put_page(self, tree: _Tree, page: _Page) -> None:
        revision = 0 if page.current is None else page.current.mod_revision
        with suppress(ConditionFailed):
            await self._client.put(
                tree.page_key(page.number), page.data or b"", if_revision=revision
            )
