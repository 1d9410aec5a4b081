"""The blocking form of a transaction."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, Self

from kvstore.client.sync.background import BackgroundLoop, collected
from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.client.txn.transaction_writes import TransactionWrites
from kvstore.client.values import ByKey, V
from kvstore.codec.record import Record

if TYPE_CHECKING:
    from kvstore.operations.operation import Write


class Transaction(TransactionWrites[V]):
    """Reads and writes that take effect atomically. Made by `Client.run` and `Client.begin`.

    A read sees the earlier writes of the same transaction. Writes are buffered until the commit, so
    they return nothing. Keys may be in any partitions.
    """

    def __init__(
        self, source: AsyncTransaction[V], background: BackgroundLoop, owner: object = None
    ) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._source = source
        self._background = background
        self._client = source._client

    def __enter__(self) -> Self:
        self._background.run(self._source.__aenter__())
        return self

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        self._background.run(self._source.__aexit__(kind, *error))

    def get(self, key: bytes | str) -> V | None:
        """Returns the value of `key`, or None."""
        return self._background.run(self._source.get(key))

    def exists(self, key: bytes | str) -> bool:
        """Returns whether `key` exists. Like `get`, this conflicts with any change of the key."""
        return self._background.run(self._source.exists(key))

    def get_many(self, keys: Iterable[bytes | str]) -> ByKey[V]:
        """Returns a dict of the values of `keys`, in the given order. Absent keys are omitted."""
        return self._background.run(self._source.get_many(collected(keys)))

    def get_many_records(self, keys: Iterable[bytes | str]) -> ByKey[Record]:
        """Returns the committed records of `keys` by key, without the transaction's own writes."""
        return self._background.run(self._source.get_many_records(collected(keys)))

    def ttl(self, key: bytes | str) -> float | None:
        """Returns the remaining TTL of `key` in seconds, or None if the key does not expire.

        Returns 0.0 if the key does not exist.
        """
        return self._background.run(self._source.ttl(key))

    def expect(self, key: bytes | str, seen: Record | bytes | None) -> None:
        """Lets the transaction commit only if `key` is still as the caller saw it earlier.

        `seen` is the key's record, the stored bytes of its value, or None if the key was absent.
        """
        self._source.expect(key, seen)

    def wait_until_applied(self) -> None:
        """After the commit, waits until all partitions have applied it, or until the timeout."""
        self._background.run(self._source.wait_until_applied())

    def scan(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[tuple[bytes, V]]:
        """Returns the keys and values in a range, which must be unchanged at the commit."""
        scan = self._source.scan(prefix=prefix, start=start, end=end, limit=limit, reverse=reverse)
        return self._background.run(scan)

    def count(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
    ) -> int:
        """Returns the number of keys in a range, which must be unchanged at the commit."""
        return self._background.run(self._source.count(prefix=prefix, start=start, end=end))

    def delete_range(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
    ) -> None:
        """Deletes the keys with start ≤ key < end that begin with `prefix`."""
        self._source.delete_range(prefix=prefix, start=start, end=end)

    def do(self, operation: Write[Any]) -> None:
        """Adds a Put, Delete, Increment, Append or Touch to the transaction."""
        self._source.do(operation)
