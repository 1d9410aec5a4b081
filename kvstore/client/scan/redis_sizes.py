"""Attributes the pages of large Redis collections to their keys.

The pages lie at the end of their database, under the collection's id. An entry in the database's
registry has the name of the key (docs/internals/format-collections.md).
"""

import re
from collections import Counter
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import Final

from kvstore.client.scan.ordered_pages import OrderedPages
from kvstore.client.scan.redis_pages import REDIS_PAGE, REDIS_PAGES
from kvstore.client.values import record_of
from kvstore.codec.key_ranges import KeyRange, KeyRangeSet
from kvstore.codec.scan import Page, prefix_end, unpack_sizes

_REGISTRY: Final = b"\xff\xffo"
_PAGES: Final = b"\xff\xffp"
_DATABASE_END: Final = re.compile(rb"[0-9]/")

_Collection = tuple[bytes, bytes]
"""The prefix of a database, and an id."""


class RedisCollections:
    """The sizes of the large collections that one measurement meets."""

    def __init__(self, reader: OrderedPages, readable: KeyRangeSet) -> None:
        self.is_partial = False
        """Whether the user may not read the pages of the default gateway's database."""
        self._reader = reader
        self._readable = readable
        self._sizes = Counter[_Collection]()

    async def pages_outside(self, prefix: bytes) -> Counter[bytes]:
        """Returns the bytes of each key's pages, if `prefix` is only a part of a database."""
        registries: list[KeyRange] = []
        for database in (prefix[: each.end()] for each in _DATABASE_END.finditer(prefix)):
            if (database + _REGISTRY).startswith(prefix):
                continue
            if self._readable.has_range(database + _REGISTRY, prefix_end(database + _PAGES)):
                registries.append(_range_of(database + _REGISTRY))
            else:
                self.is_partial |= database.startswith(b"redis/")
        keys = {each: key async for each, key in self._owners(registries) if key.startswith(prefix)}
        ranges = (_range_of(database + _PAGES + name) for database, name in keys)
        sizes = Counter[bytes]()
        async for page_key, size in self._sizes_in(ranges):
            if (collection := _collection_of(page_key)) in keys:
                sizes[keys[collection]] += size
        return sizes

    def add(self, page: Page) -> None:
        """Notes the collections in a page of the measured range."""
        if REDIS_PAGES in b"".join(page.keys):
            for key, size in _sizes_of(page):
                if collection := _collection_of(key):
                    self._sizes[collection] += size

    async def largest(self, limit: int) -> dict[bytes, int]:
        """Returns the keys of the largest collections that `add` has noted, with their sizes."""
        entries = (db + _REGISTRY + name for (db, name), _size in self._sizes.most_common(limit))
        pages = Counter[bytes]()
        async for collection, key in self._owners(self._readable_keys(entries)):
            pages[key] += self._sizes[collection]
        roots = self._sizes_in(self._readable_keys(pages))
        return {key: size + pages[key] async for key, size in roots}

    def _readable_keys(self, keys: Iterable[bytes]) -> list[KeyRange]:
        return [(key, key + b"\0") for key in keys if self._readable.has_range(key, key + b"\0")]

    async def _owners(self, entries: list[KeyRange]) -> AsyncGenerator[tuple[_Collection, bytes]]:
        """Yields the collections with these `entries` of registries, each with its key."""
        async with aclosing(self._reader.read(entries, sizes=False)) as pages:
            async for page, _passed in pages:
                for key, stored in zip(page.keys, page.records, strict=True):
                    if collection := _collection_of(key):
                        yield collection, collection[0] + record_of(key, stored).value

    async def _sizes_in(self, ranges: Iterable[KeyRange]) -> AsyncGenerator[tuple[bytes, int]]:
        async with aclosing(self._reader.read(ranges)) as pages:
            async for page, _passed in pages:
                for each in _sizes_of(page):
                    yield each


def _range_of(prefix: bytes) -> KeyRange:
    return prefix, prefix_end(prefix)


def _collection_of(key: bytes) -> _Collection | None:
    found = REDIS_PAGE.search(key)
    return None if found is None else (key[: found.start() + 1], found[1])


def _sizes_of(page: Page) -> list[tuple[bytes, int]]:
    values, _has_ttls = unpack_sizes(page.records)
    return [(key, len(key) + size) for key, size in zip(page.keys, values, strict=True)]
