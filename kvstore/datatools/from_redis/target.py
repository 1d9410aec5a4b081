"""Builds, stores and reads collections in the cluster, with the gateway's own code.

A collection with pages is *staged*: written step by step under a key that Redis clients do not
see, and then renamed in one transaction. The staging key has a TTL, so that a gateway's sweeper
deletes the pages that an interrupted import leaves behind.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

from kvstore import AsyncClient, Record, Unavailable
from kvstore.datatools.from_redis.elements import (
    STRUCTURES,
    Digest,
    Elements,
    Group,
    PageSize,
    add_elements,
    read_elements,
    read_pending,
    read_stream_state,
)
from kvstore.datatools.from_redis.spool import Spool
from kvstore.gateways.redis.collections.access import create, root_location
from kvstore.gateways.redis.core.command import NO_KEYS, CommandCall, CommandFlag, RedisCommand
from kvstore.gateways.redis.core.layout import KeyLayout, ValueType, pack_value, unpack_value
from kvstore.gateways.redis.core.replies import RedisError, Reply
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.server.job import JobRequest
from kvstore.gateways.redis.server.scheduler import JobScheduler
from kvstore.gateways.redis.server.statistics import GatewayStatistics
from kvstore.gateways.redis.tree.collection import StoredCollection
from kvstore.gateways.redis.tree.errors import StalePage, UnreadableCollection
from kvstore.gateways.redis.tree.layout import RootLocation, new_collection_id
from kvstore.gateways.redis.tree.root import decode_root

STAGING: Final = b"\xff\x02"
"""The bytes after a database's prefix that mark a staging key."""
STAGING_TTL_MS: Final = 600_000
_TIMEOUT_S: Final = 60.0


class GatewayTarget:
    """The keys under a gateway's prefix. Methods raise RedisError where a gateway would."""

    def __init__(self, client: AsyncClient, prefix: bytes, value_bytes_max: int) -> None:
        self.client = client
        self.layout = KeyLayout(prefix)
        self.store = UserStore(client, self.layout, value_bytes_max, lambda _channel: 0)
        self._scheduler = JobScheduler(self.store, _TIMEOUT_S, GatewayStatistics())

    async def aclose(self) -> None:
        """Cancels the running transactions."""
        await self._scheduler.aclose()

    async def encode(self, collections: Sequence[tuple[ValueType, Elements]]) -> list[bytes | None]:
        """Returns the value to store for each collection, or None if it needs pages."""

        async def encode_one(
            txn: RedisTransaction, kind: ValueType, elements: Elements
        ) -> bytes | None:
            built = create(txn, b"", STRUCTURES[kind])
            await add_elements(built, elements)
            if any(tree.has_pages for tree in built.collection.trees):
                return None
            return pack_value(kind, built.collection.save())

        async def encode_all(txn: RedisTransaction) -> list[bytes | None]:
            return [await encode_one(txn, *each) for each in collections]

        return await self._run(0, encode_all) if collections else []

    async def add_to_spool(self, spool: Spool, elements: Elements) -> None:
        """Converts `elements` to the entries of trees, and adds those to `spool`."""

        async def convert(txn: RedisTransaction) -> tuple[bytes, list[list[bytes]]]:
            built = create(txn, b"", STRUCTURES[spool.kind])
            built.collection.metadata = spool.metadata
            await add_elements(built, elements)
            return built.collection.metadata, [await each.all() for each in built.collection.trees]

        spool.metadata, trees = await self._run(0, convert)
        spool.add(trees)

    async def stage(
        self, database: int, name: bytes, spool: Spool, advance: Callable[[int], None]
    ) -> bytes:
        """Writes the collection in `spool`, and returns its staging key.

        `advance` is called with the number of entries that have been written.
        """
        prefix = self.layout.key(database, b"")
        final = RootLocation(prefix, self.layout.key(database, name).removeprefix(prefix))
        # The id's hash tag puts the pages into the partition of the final key.
        place = RootLocation(prefix, STAGING + new_collection_id(final))
        key, separator_bytes = prefix + place.key, STRUCTURES[spool.kind].SEPARATOR_BYTES

        async def append(is_new: bool, step: dict[int, list[bytes]], txn: RedisTransaction) -> None:
            payload = None if is_new else unpack_value(await _read_staged(txn, key))[1]
            collection = StoredCollection(txn.buffer.pages, place, payload, separator_bytes)
            collection.metadata = spool.metadata
            for index, entries in step.items():
                tree = collection.trees[index]
                await tree.splice(len(tree), len(tree), entries)
            stored = pack_value(spool.kind, collection.save())
            await self.store.check_size(collection.largest_page_bytes, "element")
            await self.store.check_size(len(stored))
            txn.buffer.write(key, stored, STAGING_TTL_MS)

        written = 0
        for step in spool.steps():
            await self._run(database, partial(append, written == 0, step))
            written += sum(map(len, step.values()))
            advance(written)
        return key

    async def publish(
        self,
        database: int,
        name: bytes,
        staged: bytes,
        expected: Mapping[bytes, Record | None],
        writes: Mapping[bytes, tuple[bytes, int | None]],
    ) -> bool:
        """Moves the collection under the staging key `staged` to the key `name`.

        `writes` has the values and TTLs of that key and its journal entry. Returns False, and
        discards the collection, unless the cluster still has the records `expected`.
        """

        async def rename(txn: RedisTransaction) -> bool:
            stored, final = await _read_staged(txn, staged), root_location(txn, name)
            txn.buffer.write(staged, None, None)
            for key, record in expected.items():
                if await txn.buffer.reads.record(key) != record:
                    return False
            place = final._replace(key=staged.removeprefix(final.database))
            txn.buffer.pages.rename(unpack_value(stored)[1], place, final)
            for key, (value, ttl_ms) in writes.items():
                txn.buffer.write(key, value, ttl_ms)
            return True

        return await self._run(database, rename)

    async def digest(self, database: int, name: bytes, stored: bytes) -> int | None:
        """Returns the digest of the collection `name`, whose root is in the value `stored`.

        Returns None if the collection is damaged, or has changed meanwhile.
        """
        kind, payload = unpack_value(stored)
        digest, structure = Digest(kind), STRUCTURES[kind]

        async def read(reader: Callable[..., Awaitable[Elements]], *arguments: int) -> Elements:
            async def open_and_read(txn: RedisTransaction) -> Elements:
                place, sizes = root_location(txn, name), structure.SEPARATOR_BYTES
                collection = StoredCollection(txn.buffer.pages, place, payload, sizes)
                return await reader(structure(name, collection), *arguments)

            elements = await self._run(database, open_and_read)
            digest.add(elements)
            return elements

        async def read_pages(reader: Callable[..., Awaitable[Elements]]) -> None:
            start, size = 0, PageSize()
            while len(page := await read(reader, start, size.count)) == size.count:
                start += len(page)
                size.adapt(page)

        try:
            await read_pages(read_elements)
            for element in await read(read_stream_state) if kind is ValueType.STREAM else ():
                if isinstance(element, Group):
                    await read_pages(partial(read_pending, element.name))
        except StalePage, RedisError:
            return None
        return digest.value

    async def _run[T](
        self, database: int, function: Callable[[RedisTransaction], Awaitable[T]]
    ) -> T:
        """Runs `function` like a Redis command: in a transaction, and again after conflicts."""

        async def handler(txn: RedisTransaction, _arguments: list[bytes]) -> Reply:
            results.append(await function(txn))
            return None

        results: list[T] = []
        flags = CommandFlag.WRITE | CommandFlag.ALONE
        command = RedisCommand("IMPORT", 1, flags, NO_KEYS, handler, "generic", "")
        outcome = await self._scheduler.submit(JobRequest([CommandCall(command, [])], database, 2))
        problem = outcome if isinstance(outcome, Exception) else outcome.replies[0]
        if isinstance(problem, Exception):
            raise problem
        return results[-1]


def collection_length(stored: bytes, kind: ValueType) -> int | None:
    """Returns the length of the collection in the value `stored`; None if it is not of `kind`."""
    found, payload = unpack_value(stored)
    try:
        return decode_root(payload).nodes[0].count if found is kind else None
    except UnreadableCollection:
        return None


async def _read_staged(txn: RedisTransaction, key: bytes) -> bytes:
    stored = await txn.buffer.read(key)
    if stored is None:
        raise Unavailable("the import paused for so long that an unfinished collection expired")
    return stored
