"""The public methods of an interactive transaction: a prefix and a codec on top of its state."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from copy import copy
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Self, cast

from kvstore.client.scan.ranges import parse_deleted_range, parse_range
from kvstore.client.txn.key_queue import KeyQueueTurn
from kvstore.client.txn.pacing import TxnDeadline, in_turns
from kvstore.client.txn.state import TxnState
from kvstore.client.txn.transaction_writes import TransactionWrites
from kvstore.client.values import ByKey, Codec, V
from kvstore.codec.record import Record
from kvstore.errors import InvalidArgument, ValueTooLarge
from kvstore.operations.arguments import UNSET, Unset, as_bytes, checked_flag

if TYPE_CHECKING:
    from kvstore.client.base import AnyClient, ClientBase
    from kvstore.codec.locks import Fence


class AsyncTransaction(TransactionWrites[V]):
    """Reads and writes that take effect atomically. `AsyncClient.run` and `begin` create it.

    Reads see the earlier writes of the same transaction. Writes are buffered until the commit, so
    they have no result: after `increment`, read the number with `get`. Keys may be in any
    partitions.

    `exists`, `ttl` and `get_many_records` count as reads of their keys. `count` and `delete_range`
    read the records of their range, so they need permission to read it. A scan reads one page for
    every 4,096 keys or 4 MiB, and may read 4,096 pages in each partition. The writes of one key may
    have just under 4 MiB, or one largest value if `--value-bytes-max` is higher.

    A write to a key that a commit has locked waits, usually for a few milliseconds, and a read does
    not. Tasks of one client that conflict over the same keys take turns in the order of their
    arrival, until one has waited for three quarters of its remaining time. Different clients do not
    queue. If `expect` names a key that has changed, each attempt conflicts, so expect a remembered
    key only in the first attempt of `run`.

    On an overloaded key, `run` raises TransactionConflict slightly before its timeout. If the
    function raises an error and its reads cannot be confirmed, `run` raises Unavailable or
    TransactionConflict with that error as `__cause__`. A transaction that only reads may still
    return its result after the timeout.

    A large transaction is committed in pieces of about 2 MiB or 2,048 keys, and the call returns
    once all are applied. Its default timeout grows by 1 ms for each key and 0.5 s for each MiB, and
    applies to each piece once the commit has begun. A partition applies the keys in the order of
    their first writes, a watch may deliver other writes between two pieces, and a TTL starts when
    its piece is prepared. A client commits two large transactions at a time, and a partition has
    room for two of the maximum size.

    Small transactions cannot starve a large one, because a piece that meets their locks reserves
    its keys. After three conflicts, `run` therefore commits any transaction of 64 writes or more in
    pieces, unless it has over 512 KiB in a partition. A large transaction that writes nothing locks
    nothing. The client confirms its reads by repeating them, in a snapshot if it has read ranges or
    absent keys. If it gets no snapshot within 1 s, and each partition's part fits into a log entry,
    it uses a two-phase commit instead.
    """

    def __init__(
        self,
        client: ClientBase[V],
        fence: Fence | None,
        timeout_s: float | None,
        turn: KeyQueueTurn | None = None,
        deadline: TxnDeadline | None = None,
    ) -> None:
        """Creates a transaction. Called by `AsyncClient.begin` and `AsyncClient.run`.

        `run` passes `turn`, a place in the client's per-key queues, so that the transaction
        can wait behind this client's other transactions on the same keys. It also passes the
        `deadline` that all its attempts share.
        """
        self._client, self._usage = client, client._usage
        self._state = TxnState(client, fence, timeout_s, turn, deadline)

    def __repr__(self) -> str:
        return repr(self._state)

    async def __aenter__(self) -> Self:
        await self._state.begin()
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *error: Any) -> None:
        if kind is None:
            await self.commit()
        self._state.end()
        if kind is ValueTooLarge and await self._state.has_limit_risen(error[0]):
            error[0].add_note("The limit has risen meanwhile: run the transaction again.")

    def prefixed(self, prefix: bytes | str) -> Self:
        """Returns a view of the same transaction that prepends `prefix` to every key."""
        view: Self = self._view(self._client._prefixed(prefix))
        return view

    def with_codec[T](self, codec: Codec[T]) -> AsyncTransaction[T]:
        """Returns a view of the same transaction that converts values with `codec`."""
        view: AsyncTransaction[T] = self._view(self._client._with_codec(codec))
        return view

    def using[T](self, client: AnyClient[T]) -> AsyncTransaction[T]:
        """Returns a view of the same transaction with the prefix and the codec of `client`.

        `client` must stem from the same constructor call as the client that began the transaction,
        through `prefixed` and `with_codec`. Its prefix replaces that of the transaction.
        """
        base = client._as_base() if hasattr(client, "_as_base") else None
        if base is None or base._core is not self._client._core:
            raise InvalidArgument(
                f"client is {client!r}, which does not share the transaction's connections; derive"
                " both clients from one, with `prefixed` and `with_codec`"
            )
        view: AsyncTransaction[T] = self._view(base)
        return view

    def _view(self, client: ClientBase[Any]) -> Any:
        view = copy(self)
        view._client, view._usage = client, client._usage
        return view

    # --- reads

    async def get(self, key: bytes | str) -> V | None:
        """Returns the value of `key`, or None."""
        self._usage.read("get", key)
        return await self._get(key)

    async def _get(self, key: bytes | str) -> V | None:
        full = self._client._full_key(key)
        await self._state.read_one(full)
        return self._client._decode_value(key, self._state.value_of(full))

    async def exists(self, key: bytes | str) -> bool:
        """Returns whether `key` exists. Like `get`, this conflicts with any change of the key."""
        full = self._client._full_key(key)
        await self._state.read_one(full)
        return self._state.value_of(full) is not None

    async def get_many(self, keys: Iterable[bytes | str]) -> ByKey[V]:
        """Returns a dict from those of `keys` that exist to their values, in the given order."""
        named, values = await self._read(keys), dict[bytes, V]()

        def decode(name: bytes) -> None:
            if (stored := self._state.value_of(named[name])) is not None:
                values[name] = cast("V", self._client._decode_value(name, stored))

        await in_turns(named, decode)
        return ByKey(values)

    async def get_many_records(self, keys: Iterable[bytes | str]) -> ByKey[Record]:
        """Returns a dict of the committed records of `keys`. Absent keys are omitted.

        The records do not show the transaction's own writes, which have no revisions yet.
        """
        named = await self._read(keys)
        records = {name: self._state.record_of(full) for name, full in named.items()}
        return ByKey({name: record for name, record in records.items() if record is not None})

    async def _read(self, keys: Iterable[bytes | str]) -> dict[bytes, bytes]:
        """Reads `keys`, and returns a dict from each key to its prefixed key."""
        if isinstance(keys, bytes | str):
            raise InvalidArgument(f"keys must be a list or another iterable, not {keys!r}")
        named: dict[bytes, bytes] = {}

        def add(key: bytes | str) -> None:
            named[as_bytes("key", key)] = self._client._full_key(key)

        await in_turns(list(keys), add)
        await self._state.read(named.values())
        return named

    async def ttl(self, key: bytes | str) -> float | None:
        """Returns the remaining TTL of `key` in seconds, or None if the key does not expire.

        Returns 0.0 if the key does not exist. A TTL that the transaction sets starts during the
        commit, when the key's partition receives the write.
        """
        return await self._state.ttl(self._client._full_key(key))

    def expect(self, key: bytes | str, seen: Record | bytes | None) -> None:
        """Lets the transaction commit only if `key` is still as the caller saw it earlier.

        This saves the round trip of a read. `seen` is the key's record, or None if the key was
        absent; later reads in the transaction return it. `seen` may also be the stored bytes of
        the value, and then any revision with that value will do.
        """
        self._state.expect(self._client._full_key(key), seen)

    async def scan(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[tuple[bytes, V]]:
        """Returns the keys with start ≤ key < end that begin with `prefix`, with their values.

        The list is in byte order, or descending with `reverse`, and has at most `limit` entries.
        The transaction commits only if no other write has changed, added or removed a key in the
        range. With `limit`, this applies only to the range up to the last key returned.

        Loop over the list with `for key, value in await txn.scan(…)`.
        """
        self._usage.range("scan", prefix, start, end)
        client, rows = self._client, list[tuple[bytes, V]]()
        key_range = parse_range(client._prefix, prefix, start, end, limit)
        key_range = replace(key_range, reverse=checked_flag("reverse", reverse))

        def decode(row: tuple[bytes, bytes]) -> None:
            key = row[0][len(client._prefix) :]
            rows.append((key, cast("V", client._decode_value(key, row[1]))))

        await in_turns(await self._state.scan(key_range, skips_locks=bool(client._codec)), decode)
        return rows

    async def count(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
    ) -> int:
        """Returns the number of keys that `scan` would return, and protects the range likewise."""
        self._usage.range("count", prefix, start, end)
        key_range = parse_range(self._client._prefix, prefix, start, end)
        return len(await self._state.scan(key_range, skips_locks=bool(self._client._codec)))

    # --- writes and the commit

    def delete_range(
        self,
        *,
        prefix: bytes | str | Unset = UNSET,
        start: bytes | str | Unset = UNSET,
        end: bytes | str | Unset = UNSET,
    ) -> None:
        """Deletes the keys with start ≤ key < end that begin with `prefix`.

        At least one of `prefix`, `start` and `end` is required. The commit reads the range as
        `scan` does, and each key that it finds counts as a write.
        """
        self._usage.deleted_range(prefix, start, end, own=self._state)
        self._state.delete_range(parse_deleted_range(self._client._prefix, prefix, start, end))

    async def commit(self, *, in_order: bool = False) -> None:
        """Commits now, instead of at the end of the `begin` block.

        Raises TransactionConflict if a key or range that was read has changed, or is about to. A
        transaction commits only once: a second call, and the end of the block, report the same
        outcome. Inside a function passed to `run`, the call raises InvalidArgument; return from the
        function instead.
        """
        await self._state.commit(in_order=in_order)

    def _wait_in_doubt(self, is_wanted: Callable[[], bool]) -> None:
        """Makes `commit` go on instead of raising OutcomeUnknown at its timeout, for as long as
        `is_wanted` returns True. The Redis gateway needs this for blocking pops."""
        self._state.waits_in_doubt = is_wanted

    def _decide_at(self, key: bytes, ordered_writes: int = 0) -> None:
        """Makes the partition of `key` the primary, if the transaction uses that partition.

        Watches then deliver the last `ordered_writes` writes in the order of the commits, provided
        that they fit one log entry. Their keys must be in that partition, and have no other use in
        the transaction. The Redis gateway needs this for messages.
        """
        self._state.wanted_primary = self._client._prefix + key, ordered_writes

    async def wait_until_applied(self) -> None:
        """After the commit, waits until all partitions have applied it, or until the timeout.

        Reads need no such wait. It makes watches deliver the transaction's writes before any later
        write to the same partition. After a failed commit, it waits until the keys are unlocked.
        """
        await self._state.wait_until_applied()

    async def changed(self) -> bytes | None:
        """Returns a key that has changed since the transaction read it, or None.

        Keys that were read only as part of a range are not checked.
        """
        return await self._state.changed()
