"""The transaction that a command runs in, whether it is alone, in MULTI or in a script.

The kvstore transaction begins only when the commands have run. So it checks only the keys that were
used, not all that a script declared, and its timeout can fit its size. It commits even if it writes
nothing, because a majority confirms its reads only then.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

from kvstore.gateways.redis.core.buffer import KEEP_TTL, TransactionBuffer, TtlMs
from kvstore.gateways.redis.core.layout import ValueType, pack_value, unpack_value
from kvstore.gateways.redis.core.reads import KEYS_PER_TURN
from kvstore.gateways.redis.core.replies import NULL_ARRAY, Reply, wrong_type
from kvstore.gateways.redis.tree.collection import StoredCollection

_UNSAVED_MAX: Final = 64
"""The most collections that consecutive commands keep open."""


class TypedValue(NamedTuple):
    """The value of a Redis key: its type, and the string or the collection's encoded root."""

    kind: ValueType
    payload: bytes


class CommandBlocked(Exception):
    """Raised when a blocking command, such as BLPOP, must wait until one of its keys changes."""

    def __init__(
        self,
        keys: list[bytes],
        timeout_s: float | None,
        arguments: list[bytes] | None,
        wakes_on_delete: bool,
        awaited: list[bytes] | None,
    ) -> None:
        super().__init__()
        self.keys = keys
        """The stored keys that the command waits for."""
        self.timeout_s = timeout_s
        self.arguments = arguments
        self.wakes_on_delete = wakes_on_delete
        self.awaited = awaited


class RedisTransaction:
    """Reads and writes the keys of one database by their Redis names.

    Reads see earlier writes. After a conflict the command runs again in a new transaction, so it
    must have no other effects. The reads of such an attempt may be inconsistent; any exception that
    they cause is discarded with the attempt.
    """

    def __init__(
        self, buffer: TransactionBuffer, database: int, protocol: int, *, may_block: bool = False
    ) -> None:
        self.buffer = buffer
        self.store = buffer.store
        self.now_ms = buffer.now_ms
        """The Unix time, which stays constant during a transaction."""
        self.database = database
        """The number of the selected database. SELECT changes it."""
        self.protocol = protocol
        """The RESP version (2 or 3), for the few replies whose structure depends on it."""
        self.may_block = may_block
        """Whether commands may block. False in MULTI and in scripts."""
        self.is_awaited: Callable[[], bool] = lambda: False
        """Returns whether the client is known to still wait for its reply."""
        self.waited_keys: Collection[bytes] = ()
        """If the command has blocked, the stored keys that it waits for.

        A value of another type under such a key does not end the wait: `get` finds the key absent.
        """
        self.hidden_keys: Collection[bytes] = ()
        """The waited keys whose turn has yet to come, so that no element may be popped there."""
        self.must_block = False
        """Whether a blocking command must find nothing to pop, because its keys cannot be read."""
        self.stream_ends: dict[bytes, int] = {}
        """The last ids of streams, by stored key. They carry `$` from one XREAD to the next."""
        self.defers_saves = False
        """Whether the running command leaves its collection in `unsaved` instead of encoding it."""
        self.unsaved: dict[bytes, tuple[ValueType, StoredCollection]] = {}
        """The open collections whose changes are not in the buffer yet, by Redis key."""

    @property
    def notified(self) -> bytes:
        """The classes of keyspace events that commands publish in this database, as flags."""
        return self.store.notified[self.database]

    @property
    def was_blocked(self) -> bool:
        """Whether the command has blocked, and now runs again because a key has changed."""
        return bool(self.waited_keys)

    def in_database(self, database: int) -> RedisTransaction:
        """Returns the same transaction with `database` selected, and with blocking disabled."""
        return RedisTransaction(self.buffer, database, self.protocol)

    def stored_key(self, key: bytes) -> bytes:
        """Returns the cluster key under which the Redis key `key` is stored."""
        return self.store.key(self.database, key)

    async def prefetch(self, keys: Iterable[bytes]) -> None:
        """Reads `keys` in one round trip. A command's declared keys are already prefetched."""
        stored_keys = []
        for key in keys:
            stored_keys.append(self.stored_key(key))
            if not len(stored_keys) % KEYS_PER_TURN:
                await asyncio.sleep(0)
        await self.buffer.fetch(stored_keys)

    async def lookup(self, key: bytes) -> TypedValue | None:
        """Returns the type and payload of `key`, or None if the key is absent."""
        stored = await self.buffer.read(self.stored_key(key))
        return None if stored is None else TypedValue(*unpack_value(stored))

    async def get(self, key: bytes, kind: ValueType) -> bytes | None:
        """Returns the payload of `key`, or None. Raises WRONGTYPE if it is not of that `kind`."""
        stored_key = self.stored_key(key)
        if (self.must_block or stored_key in self.hidden_keys) and kind is not ValueType.STREAM:
            return None
        stored = await self.buffer.read(stored_key)
        if stored is None:
            return None
        found, payload = unpack_value(stored)
        if found is kind:
            return payload
        if stored_key in self.waited_keys:
            return None
        raise wrong_type()

    async def ttl_ms(self, key: bytes) -> int | None:
        """Returns the remaining TTL of `key`, or None without a TTL.

        The key must have been read, and must exist.
        """
        return await self.buffer.ttl_ms(self.stored_key(key))

    async def put(
        self, key: bytes, kind: ValueType, payload: bytes, ttl_ms: TtlMs = KEEP_TTL
    ) -> None:
        """Sets `key` to a value of type `kind`. To keep the key's TTL, the transaction must have
        read the key.
        """
        stored = pack_value(kind, payload)
        await self.store.check_size(len(stored))
        self.buffer.write(self.stored_key(key), stored, ttl_ms)

    async def put_collection(self, key: bytes, kind: ValueType, changed: StoredCollection) -> None:
        """Encodes a changed collection, and writes it to `key`."""
        payload = changed.save()
        await self.store.check_size(changed.largest_page_bytes, "element")
        await self.put(key, kind, payload, KEEP_TTL if changed.exists else None)

    async def begin_command(self, *, defers_save: bool) -> None:
        """Prepares the next command of a MULTI, a pipeline or a script.

        With `defers_save`, the command may use and extend `unsaved`. Any other command finds all
        changes in the buffer. Call `save_deferred` after the last command.
        """
        self.defers_saves = defers_save
        if self.unsaved and (not defers_save or len(self.unsaved) >= _UNSAVED_MAX):
            await self.save_deferred()

    async def save_deferred(self) -> None:
        """Writes the collections in `unsaved` to their keys."""
        for key, (kind, changed) in self.unsaved.items():
            await self.put_collection(key, kind, changed)
        self.unsaved.clear()

    def delete(self, key: bytes) -> None:
        """Deletes `key`, if it exists."""
        self.buffer.write(self.stored_key(key), None, None)

    async def set_ttl(self, key: bytes, ttl_ms: int | None) -> None:
        """Sets or removes the TTL of the existing `key`. A TTL of 0 or less deletes the key."""
        if ttl_ms is not None and ttl_ms <= 0:
            self.delete(key)
        else:
            stored_key = self.stored_key(key)
            self.buffer.write(stored_key, await self.buffer.read(stored_key), ttl_ms)

    def block(
        self,
        keys: Sequence[bytes],
        timeout_s: float | None,
        *,
        otherwise: Reply = NULL_ARRAY,
        arguments: list[bytes] | None = None,
        wakes_on_delete: bool = False,
        awaited: list[bytes] | None = None,
    ) -> Reply:
        """Blocks the Redis command until one of `keys` changes. Use as `return txn.block(...)`.

        The command runs again after each such change, with `arguments` if they are given. A delete
        counts only with `wakes_on_delete`. After `timeout_s`, the client gets a null array. In
        contexts where Redis commands may not block, this method returns `otherwise` instead.
        `awaited` has the arguments that decide whether the command blocks, if not all of them do.
        """
        if not self.may_block:
            return otherwise
        stored_keys = [self.stored_key(key) for key in keys]
        raise CommandBlocked(stored_keys, timeout_s, arguments, wakes_on_delete, awaited)
