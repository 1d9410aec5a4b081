# Written by tools/generate_sync_client.py; do not edit.
"""The blocking form of a transaction."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Self

from kvstore.client.sync.background import collected
from kvstore.client.sync.contexts import ThreadedTransaction
from kvstore.client.values import ByKey, Codec, V
from kvstore.codec.record import Record
from kvstore.operations.arguments import UNSET, Unset

if TYPE_CHECKING:
    from kvstore.client.base import AnyClient


class Transaction(ThreadedTransaction[V]):
    """The blocking form of AsyncTransaction. Made by `Client.run` and `Client.begin`."""

    def prefixed(self, prefix: bytes | str) -> Self:
        """Returns a view of the same transaction that prepends `prefix` to every key."""
        view: Self = self._derive(self._source.prefixed(prefix))
        return view

    def with_codec[T](self, codec: Codec[T]) -> Transaction[T]:
        """Returns a view of the same transaction that converts values with `codec`."""
        return Transaction(self._source.with_codec(codec), self._background, self)

    def using[T](self, client: AnyClient[T]) -> Transaction[T]:
        """Returns a view of the same transaction with the prefix and the codec of `client`.

        `client` must stem from the same constructor call as the client that began the transaction,
        through `prefixed` and `with_codec`. Its prefix replaces that of the transaction.
        """
        return Transaction(self._source.using(client), self._background, self)

    def get(self, key: bytes | str) -> V | None:
        """Returns the value of `key`, or None."""
        self._usage.read("get", key)
        return self._run_step(self._source.get(key))

    def exists(self, key: bytes | str) -> bool:
        """Returns whether `key` exists. Like `get`, this conflicts with any change of the key."""
        return self._run_step(self._source.exists(key))

    def get_many(self, keys: Iterable[bytes | str]) -> ByKey[V]:
        """Returns a dict from those of `keys` that exist to their values, in the given order."""
        return self._background.run(self._source.get_many(collected(keys)))

    def get_many_records(self, keys: Iterable[bytes | str]) -> ByKey[Record]:
        """Returns a dict of the committed records of `keys`. Absent keys are omitted.

        The records do not show the transaction's own writes, which have no revisions yet.
        """
        return self._background.run(self._source.get_many_records(collected(keys)))

    def ttl(self, key: bytes | str) -> float | None:
        """Returns the remaining TTL of `key` in seconds, or None if the key does not expire.

        Returns 0.0 if the key does not exist. A TTL that the transaction sets starts during the
        commit, when the key's partition receives the write.
        """
        return self._background.run(self._source.ttl(key))

    def expect(self, key: bytes | str, seen: Record | bytes | None) -> None:
        """Lets the transaction commit only if `key` is still as the caller saw it earlier.

        This saves the round trip of a read. `seen` is the key's record, or None if the key was
        absent; later reads in the transaction return it. `seen` may also be the stored bytes of
        the value, and then any revision with that value will do.
        """
        return self._source.expect(key, seen)

    def scan(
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

        Loop over the list with `for key, value in txn.scan(…)`.
        """
        self._usage.range("scan", prefix, start, end)
        return self._background.run(
            self._source.scan(prefix=prefix, start=start, end=end, limit=limit, reverse=reverse)
        )

    def count(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
    ) -> int:
        """Returns the number of keys that `scan` would return, and protects the range likewise."""
        self._usage.range("count", prefix, start, end)
        return self._background.run(self._source.count(prefix=prefix, start=start, end=end))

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
        return self._source.delete_range(prefix=prefix, start=start, end=end)

    def wait_until_applied(self) -> None:
        """After the commit, waits until all partitions have applied it, or until the timeout.

        Reads need no such wait. It makes watches deliver the transaction's writes before any later
        write to the same partition. After a failed commit, it waits until the keys are unlocked.
        """
        return self._background.run(self._source.wait_until_applied())
