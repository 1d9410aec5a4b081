"""The writes of a transaction, which are the same with and without asyncio."""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Any, Generic

from kvstore.client.values import V
from kvstore.operations import Append, Delete, Increment, Put, Touch
from kvstore.operations.arguments import Ttl
from kvstore.operations.operation import Write

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient


class TransactionWrites(ABC, Generic[V]):
    """Methods that make an operation of their arguments, and pass it to `do`."""

    _client: AsyncClient[V]

    @abstractmethod
    def do(self, operation: Write[Any]) -> None:
        """Adds one write to the transaction."""

    def put(
        self,
        key: bytes | str,
        value: V | str,
        *,
        ttl: Ttl | None = None,
        if_absent: bool = False,
        if_revision: int | None = None,
        if_value: V | str | None = None,
    ) -> None:
        """Stores `value` under `key`; the options are those of `AsyncClient.put`."""
        client = self._client
        self.do(
            Put(
                key,
                client._data("value", value),
                ttl,
                if_absent=if_absent,
                if_revision=if_revision,
                if_value=client._condition(if_value),
            )
        )

    def delete(
        self,
        key: bytes | str,
        *,
        if_revision: int | None = None,
        if_value: V | str | None = None,
    ) -> None:
        """Removes `key`, if it exists."""
        expected = self._client._condition(if_value)
        self.do(Delete(key, if_revision=if_revision, if_value=expected))

    def increment(
        self, key: bytes | str, by: int = 1, *, initial: int = 0, ttl: Ttl | None = None
    ) -> None:
        """Adds `by` to the decimal number under `key`; an absent key counts as `initial`."""
        self.do(Increment(key, by, initial, ttl))

    def append(self, key: bytes | str, suffix: bytes | str, *, ttl: Ttl | None = None) -> None:
        """Adds `suffix` to the end of the value under `key`."""
        self.do(Append(key, suffix, ttl))

    def touch(self, key: bytes | str, ttl: Ttl | None) -> None:
        """Gives `key` a new lifetime, or none with None, if it exists."""
        self.do(Touch(key, ttl))
