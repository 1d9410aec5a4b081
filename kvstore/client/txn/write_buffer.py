"""The writes of a transaction until its commit, and their effect on what the transaction reads."""

from typing import NamedTuple

from kvstore.client.txn.if_value import TypedCondition
from kvstore.codec.change import Action, ChangeStatus, Mutation, apply_change, keeps_expiry
from kvstore.codec.command import OperationKind
from kvstore.codec.limits import Limits
from kvstore.codec.locks import Fence
from kvstore.codec.record import Record
from kvstore.codec.transaction import change_of
from kvstore.operations.operation import encode_mutation, rejection_error


class _PlacedCondition(NamedTuple):
    condition: TypedCondition
    limits: Limits
    position: int
    """The index of the write in `WriteBuffer.operations`."""


class WriteBuffer:
    """Buffered writes, in order and by key. All keys include the client's prefix."""

    def __init__(self, fence: Fence | None, prefix: bytes) -> None:
        """Creates an empty buffer for the writes of a transaction.

        Range deletes use `fence`. Error messages omit the `prefix` of a key.
        """
        self._delete = Mutation(Action.DELETE, fence=fence)
        self._prefix = prefix
        self.operations: list[tuple[OperationKind, bytes, bytes]] = []
        """The kind, key and argument of each write."""
        self.by_key: dict[bytes, list[Mutation]] = {}
        self.deleted_ranges: dict[tuple[bytes, bytes], None] = {}
        """The start and end of each deleted range.

        `operations` contains deletes only for the keys in `by_key`; the commit must look up the
        other keys and pass them to `delete`.
        """
        self.typed_conditions: dict[bytes, dict[int, _PlacedCondition]] = {}
        """The conditions for `respell_conditions`, by key and by index in `by_key`."""

    def __bool__(self) -> bool:
        return bool(self.operations or self.deleted_ranges)

    def __contains__(self, key: bytes) -> bool:
        """Whether a buffered write affects `key`."""
        return key in self.by_key or self._is_in_deleted_range(key)

    def count_writes(self, key: bytes) -> int:
        """Returns the number of buffered writes of `key`, including the delete of a range."""
        return len(self.by_key.get(key, ())) or int(self._is_in_deleted_range(key))

    def is_replaced_blindly(self, key: bytes, since: int) -> bool:
        """Returns whether, after the first `since` writes of `key`, a put or delete replaces its
        value before any write has a condition."""
        for change in self.by_key.get(key, ())[since:]:
            if change.is_conditional or change.action in (Action.PUT, Action.DELETE):
                return not change.is_conditional
        return False

    def add(self, kind: OperationKind, key: bytes, argument: bytes, limits: Limits) -> None:
        """Adds an encoded write."""
        if key not in self.by_key and self._is_in_deleted_range(key):
            self.delete(key, limits)
        self._append(kind, key, argument)

    def note_typed_condition(self, condition: TypedCondition, limits: Limits) -> None:
        """Records that `condition` is the `if_value` of the last write."""
        _kind, key, _argument = self.operations[-1]
        conditions = self.typed_conditions.setdefault(key, {})
        position = len(self.operations) - 1
        conditions[len(self.by_key[key]) - 1] = _PlacedCondition(condition, limits, position)

    def respell_conditions(self, key: bytes, record: Record | None) -> None:
        """Replaces each typed `if_value` of `key` with the bytes that its write will meet, if those
        spell the same value. `record` is the stored record."""
        conditions, changes = self.typed_conditions[key], self.by_key[key]
        value = None if record is None else record.value
        for index, change in enumerate(changes):
            if index in conditions and value is not None:
                condition, limits, position = conditions[index]
                if condition.holds_for(value):
                    changes[index] = condition.respelled(change, value)
                    kind, argument = encode_mutation(key, changes[index], limits)
                    self.operations[position] = kind, key, argument
            value = apply_change(changes[index], value)[1]

    def delete(self, key: bytes, limits: Limits) -> None:
        """Adds a delete for `key`, which was found in a range that the transaction deletes."""
        kind, argument = encode_mutation(key, self._delete, limits)
        self._append(kind, key, argument)

    def delete_range(self, start: bytes, end: bytes, limits: Limits) -> None:
        """Deletes the keys with start ≤ key < end."""
        self.deleted_ranges[start, end] = None
        for key in self.keys_between(start, end):
            self.delete(key, limits)

    def keys_between(self, start: bytes, end: bytes) -> list[bytes]:
        """Returns the keys of `by_key` with start ≤ key < end."""
        return [key for key in self.by_key if start <= key < end]

    def value_of(self, key: bytes, record: Record | None) -> bytes | None:
        """Returns the value of `key` after the writes, given its stored `record`.

        Raises the error of a write that would fail.
        """
        if key not in self.by_key and self._is_in_deleted_range(key):
            return None
        value = None if record is None else record.value
        for change in self.by_key.get(key, ()):
            result, value = apply_change(change, value)
            if result.status not in (ChangeStatus.DONE, ChangeStatus.ABSENT):
                raise rejection_error(key.removeprefix(self._prefix), result)
        return value

    def ttl_setter(self, key: bytes, record: Record | None) -> Mutation | None:
        """Returns the buffered write that determines the TTL of `key`.

        Returns None if the key keeps the expiry of its stored `record`.
        """
        value, setter = None if record is None else record.value, None
        for change in self.by_key.get(key, ()):
            if value is None or not keeps_expiry(change):
                setter = change
            value = apply_change(change, value)[1]
        return setter

    def changes(self) -> list[Mutation]:
        """Returns the buffered writes, grouped by key."""
        return [change for changes in self.by_key.values() for change in changes]

    def _append(self, kind: OperationKind, key: bytes, argument: bytes) -> None:
        self.operations.append((kind, key, argument))
        self.by_key.setdefault(key, []).append(change_of(kind, argument))

    def _is_in_deleted_range(self, key: bytes) -> bool:
        return any(start <= key < end for start, end in self.deleted_ranges)
