"""The pages that a large change writes ahead of its commit, kept from one attempt to the next.

New pages are first listed as garbage, with a lease that keeps the sweeper from deleting them. The
commit deletes the leases, and takes the pages that it uses off the lists. If no attempt commits,
`release` deletes the leases. So the sweeper deletes exactly the pages that no root refers to.

A retry writes only the pages that have changed, so it is quick enough to commit between the writes
of a busy collection.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from xxhash import xxh3_64_intdigest

from kvstore import AsyncClient, AsyncTransaction, BatchFailed, KVStoreError
from kvstore.gateways.redis.tree import layout
from kvstore.gateways.redis.tree.errors import StalePage
from kvstore.gateways.redis.tree.layout import RootLocation

LEASE_S: Final = 600.0
"""How long the pages are protected from the sweeper, unless their gateway releases them."""
_PAGES_PER_CALL: Final = 128
_RETRY_PAGES_MAX: Final = 32
_RETRY_BYTES_MAX: Final = 128 << 10
"""A retry that lacks only a few small pages writes them in its commit."""


class StoredPages:
    """The pages of one collection that were written ahead."""

    def __init__(self, kv: AsyncClient[bytes], database: bytes, collection_id: bytes) -> None:
        self._kv = kv
        self._database = database
        self._id = collection_id
        self._lists: dict[bytes, Sequence[int]] = {}
        """The leased garbage lists, by name."""
        self._checksums: dict[int, int] = {}
        """The checksums of the stored pages, by number."""
        self._reusable: dict[int, list[int]] = {}
        """The numbers of the stored pages that this attempt has not used yet, by checksum."""
        self.txn: AsyncTransaction[bytes] | None = None
        """The last transaction that was to delete the leases."""

    async def begin_attempt(self, pages: int) -> None:
        """Prepares to write `pages` pages. Starts afresh if most stored pages are out of date."""
        if sum(len(each) for each in self._lists.values()) > pages * 3 // 2:
            await self.release()
        self._reusable = {}
        for number, checksum in self._checksums.items():
            self._reusable.setdefault(checksum, []).append(number)

    def number_for(self, checksum: int) -> int:
        """Returns the number of an unused stored page with this checksum, or else a new number."""
        numbers = self._reusable.get(checksum)
        return numbers.pop() if numbers else layout.new_page_number()

    async def write(self, pages: Mapping[int, bytes], txn: AsyncTransaction[bytes]) -> None:
        """Stores the `pages` that are not stored yet, and makes the commit of `txn` keep them."""
        missing = [number for number in pages if number not in self._checksums]
        size = sum(len(pages[number]) for number in missing)
        if self._lists and len(missing) <= _RETRY_PAGES_MAX and size <= _RETRY_BYTES_MAX:
            for number in missing:
                txn.put(self._page_key(number), pages[number])
        else:
            await self._store(missing, pages)
        leases = [self._database + layout.LEASES + name for name in self._lists]
        if len(await txn.get_many(leases)) < len(leases):
            raise StalePage("the lease of the new pages has expired")
        for name, numbers in self._lists.items():
            txn.delete(self._database + layout.LEASES + name)
            garbage = self._database + layout.GARBAGE + name
            if unused := [number for number in numbers if number not in pages]:
                txn.put(garbage, layout.encode_garbage_list(unused))
            else:
                txn.delete(garbage)
        self.txn = txn

    async def _store(self, numbers: list[int], pages: Mapping[int, bytes]) -> None:
        for name, listed in layout.new_garbage_lists(self._id, numbers):
            await self._kv.put(self._database + layout.LEASES + name, b"", ttl=LEASE_S)
            self._lists[name] = listed
            garbage = self._database + layout.GARBAGE + name
            await self._kv.put(garbage, layout.encode_garbage_list(listed))
        for start in range(0, len(numbers), _PAGES_PER_CALL):
            batch = numbers[start : start + _PAGES_PER_CALL]
            try:
                await self._kv.put_many({self._page_key(each): pages[each] for each in batch})
            except BatchFailed as problem:  # its cause decides whether the command waits
                raise next(iter(problem.failed.values())) from None
            for number in batch:
                self._checksums[number] = xxh3_64_intdigest(pages[number])

    async def release(self) -> None:
        """Leaves the pages to the sweeper. A commit that is still in flight either wins or fails.

        If the cluster does not answer, the leases end by their TTL.
        """
        names, self._lists, self._checksums = list(self._lists), {}, {}
        with suppress(KVStoreError):
            for name in names:
                await self._kv.delete(self._database + layout.LEASES + name)

    def _page_key(self, number: int) -> bytes:
        return layout.page_key(self._database, self._id, number)


class PagesAhead:
    """The pages that the attempts at one transaction have written ahead, in all collections."""

    def __init__(self, kv: AsyncClient[bytes]) -> None:
        self._kv = kv
        self._ids: dict[RootLocation, bytes] = {}
        self._collections: dict[bytes, StoredPages] = {}

    @property
    def has_pages(self) -> bool:
        """Whether `release` has anything to do."""
        return bool(self._collections)

    def id_for(self, location: RootLocation) -> bytes:
        """Returns the id of the new collection at `location`. It is the same in every attempt."""
        if location not in self._ids:
            self._ids[location] = layout.new_collection_id(location)
        return self._ids[location]

    def of(self, database: bytes, collection_id: bytes) -> StoredPages:
        """Returns the pages of one collection."""
        if collection_id not in self._collections:
            self._collections[collection_id] = StoredPages(self._kv, database, collection_id)
        return self._collections[collection_id]

    def note_commit(self, txn: AsyncTransaction[bytes]) -> None:
        """Forgets the pages whose leases the commit of `txn` has deleted."""
        kept = {key: pages for key, pages in self._collections.items() if pages.txn is not txn}
        self._collections = kept

    async def release(self) -> None:
        """Leaves the pages that no commit has taken to the sweeper. Call after the last attempt."""
        while self._collections:
            await self._collections.popitem()[1].release()
