"""A dict that stands in for the cluster, to test the trees in isolation."""

from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager

from kvstore.gateways.redis.tree import layout
from kvstore.gateways.redis.tree.ahead import PagesAhead
from kvstore.gateways.redis.tree.cache import PageCache
from kvstore.gateways.redis.tree.collection import StoredCollection
from kvstore.gateways.redis.tree.layout import RootLocation
from kvstore.gateways.redis.tree.pages import PageBuffer

ROOT_LOCATION = RootLocation(b"redis/0/", b"key")


class MemoryCollection:
    """One collection, and the client and transaction that store it."""

    def __init__(self, separators: Sequence[int], cache_bytes: int = 0) -> None:
        self.separators = separators
        self.cache = PageCache(cache_bytes)
        self.root: bytes | None = None
        self.data: dict[bytes, bytes] = {}
        self.round_trips = 0

    async def get_many(self, keys: Iterable[bytes]) -> Mapping[bytes, bytes]:
        self.round_trips += 1
        return {key: self.data[key] for key in keys if key in self.data}

    def put(self, key: bytes, value: bytes) -> None:
        self.data[key] = value

    def delete(self, key: bytes) -> None:
        self.data.pop(key, None)

    def under(self, area: bytes) -> dict[bytes, bytes]:
        return {k: v for k, v in self.data.items() if k.startswith(ROOT_LOCATION.database + area)}

    @property
    def pages(self) -> dict[bytes, bytes]:
        return self.under(layout.PAGES)

    def open(self) -> StoredCollection:
        return StoredCollection(
            PageBuffer(self, self.cache, PagesAhead(self)),
            ROOT_LOCATION,
            self.root,
            self.separators,
        )

    @asynccontextmanager
    async def changing(self) -> AsyncIterator[StoredCollection]:
        pages = PageBuffer(self, self.cache, PagesAhead(self))
        collection = StoredCollection(pages, ROOT_LOCATION, self.root, self.separators)
        yield collection
        self.root = collection.save()
        assert await pages.flush(self) == []
