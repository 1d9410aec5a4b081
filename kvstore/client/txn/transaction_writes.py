"""The write methods that sync and async transactions share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Generic

from kvstore.client.values import V
from kvstore.operations import Append, Delete, Increment, Put, Touch
from kvstore.operations.arguments import Ttl
from kvstore.operations.operation import Write

if TYPE_CHECKING:
    from kvstore.client.base import ClientBase


class TransactionWrites(ABC, Generic[V]):
    """Write methods that build an operation from their arguments and pass it to `do`."""

    _client: ClientBase[V]

    @abstractmethod
    def do(self, operation: Write[Any]) -> None:
        """Adds one write to the transaction."""

    def put(
        self,
        key: bytes | str,
        value: V | str,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        if_absent: bool = False,
        if_revision: int | None = None,
        if_value: V | str | None = None,
    ) -> None:
        """Stores `value` under `key`. The options work as in `AsyncClient.put`."""
        client = self._client
        self.do(
            Put(
                key,
                client._encode_value("value", value),
                ttl,
                keep_ttl=keep_ttl,
                if_absent=if_absent,
                if_revision=if_revision,
                if_value=client._encode_if_value(if_value),
            )
        )

    def delete(
        self,
        key: bytes | str,
        *,
        if_revision: int | None = None,
        if_value: V | str | None = None,
    ) -> None:
        """Deletes `key`, if it exists."""
        expected = self._client._encode_if_value(if_value)
        self.do(Delete(key, if_revision=if_revision, if_value=expected))

    def increment(
        self,
        key: bytes | str,
        by: int = 1,
        *,
        initial: int = 0,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Adds `by` to the decimal number under `key`; an absent key counts as `initial`."""
        self.do(Increment(key, by, initial, ttl, keep_ttl=keep_ttl))

    def append(self, key: bytes | str, suffix: bytes | str, *, ttl: Ttl | None = None) -> None:
        """Appends `suffix` to the value under `key`."""
        self.do(Append(key, suffix, ttl))

    def touch(self, key: bytes | str, ttl: Ttl | None) -> None:
        """Sets the TTL of `key`, or removes it if `ttl` is None. Ignores an absent key."""
        self.do(Touch(key, ttl))
