"""The write methods that sync and async transactions share."""

from __future__ import annotations

from operator import is_
from typing import TYPE_CHECKING, Any, Generic

from kvstore.client.base import ClientBase, unset_if_none
from kvstore.client.usage import UsageChecks, missing_call
from kvstore.client.values import V
from kvstore.operations import Append, Delete, Increment, Put, Touch
from kvstore.operations.arguments import UNSET, Ttl, Unset
from kvstore.operations.operation import Write
from kvstore.operations.warning import warn

if TYPE_CHECKING:
    from kvstore.client.txn.state import TxnState


class NoResult:
    """Stands for the None that a write in a transaction returns, and warns where it is used.

    The annotations say None, so that type checkers reject any use.
    """

    __slots__ = ("_write",)

    def __init__(self, write: Write[Any]) -> None:
        self._write = write

    def _none(self) -> Any:
        problem = (
            "a write in a transaction has no result, because it is applied at the commit. Read the"
            " key with the transaction's `get` or `exists` instead"
        )
        warn(type(self._write).__name__.lower(), self._write.key, problem)

    def __repr__(self) -> str:
        return "None"

    def __str__(self) -> str:
        return str(self._none())

    def __bool__(self) -> bool:
        return bool(self._none())

    def __eq__(self, other: object) -> bool:
        return other is None or isinstance(other, NoResult) or bool(self)

    def __hash__(self) -> int:
        return hash(None)


def with_none(result: Any, depth: int = 4) -> Any:
    """Returns `result` with None for each NoResult, also inside lists, tuples and dicts."""
    if isinstance(result, NoResult):
        return None
    if not depth or type(result) not in (list, tuple, dict):
        return result
    old = list(result.values() if type(result) is dict else result)
    new = [with_none(each, depth - 1) for each in old]
    if all(map(is_, old, new)):
        return result
    return dict(zip(result, new, strict=True)) if type(result) is dict else type(result)(new)


class TransactionWrites(Generic[V]):
    """Write methods, which only add an operation to the transaction's buffer."""

    _client: ClientBase[V]
    _state: TxnState
    _usage: UsageChecks

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            raise missing_call(self, name)

    def do(self, operation: Write[Any]) -> None:
        """Adds a Put, Delete, Increment, Append or Touch to the transaction."""
        return self._add_stored("do", operation)

    def _add_stored(self, call: str, operation: Write[Any]) -> None:
        """Adds a write whose bytes have not passed the codec."""
        self._usage.operations(call, (operation,), own=self._state)
        return self._add(operation)

    def _add(self, operation: Write[Any]) -> None:
        self._state.add(self._client._prefix, operation)
        if isinstance(operation, Put):
            return None
        self._state.has_placeholders = True
        return NoResult(operation)  # type: ignore[return-value]

    def put(
        self,
        key: bytes | str,
        value: V | str,
        *,
        ttl: Ttl | None = None,
        keep_ttl: bool = False,
        if_absent: bool = False,
        if_revision: int | Unset = UNSET,
        if_value: V | str | Unset = UNSET,
    ) -> None:
        """Stores `value` under `key`. The options work as in `AsyncClient.put`."""
        self._usage.write("put", key, if_revision, if_value, self._state)
        client = self._client
        return self._add(
            Put(
                key,
                client._encode_value("value", value),
                ttl,
                keep_ttl=keep_ttl,
                if_absent=if_absent,
                if_revision=unset_if_none(if_revision),
                if_value=client._encode_if_value(if_value),
            )
        )

    def delete(
        self,
        key: bytes | str,
        *,
        if_revision: int | Unset = UNSET,
        if_value: V | str | Unset = UNSET,
    ) -> None:
        """Deletes `key`, if it exists."""
        self._usage.write("delete", key, if_revision, if_value, self._state)
        expected = self._client._encode_if_value(if_value)
        return self._add(Delete(key, if_revision=unset_if_none(if_revision), if_value=expected))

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
        return self._add_stored("increment", Increment(key, by, initial, ttl, keep_ttl=keep_ttl))

    def append(self, key: bytes | str, suffix: bytes | str, *, ttl: Ttl | None = None) -> None:
        """Appends `suffix` to the value under `key`."""
        return self._add_stored("append", Append(key, suffix, ttl))

    def touch(self, key: bytes | str, ttl: Ttl | None) -> None:
        """Sets the TTL of `key`, or removes it if `ttl` is None. Ignores an absent key."""
        return self._add_stored("touch", Touch(key, ttl))
