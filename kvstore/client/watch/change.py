"""Changes, as watches give them."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum, unique
from typing import Generic

from kvstore.client.values import V
from kvstore.codec.record import Record


@unique
class ChangeKind(StrEnum):
    """What became of a key."""

    PUT = "put"
    """It has a new value, or a new lifetime."""
    DELETE = "delete"
    EXPIRY = "expiry"
    """Its lifetime ended."""


@dataclass(frozen=True, slots=True)
class Change(Generic[V]):
    """One change of one key."""

    kind: ChangeKind
    key: bytes
    value: V | None
    """The new value; None if there is none, or with `keys_only`."""
    revision: int
    """The changes of one partition come in the order of their revisions."""
    partition: int
    previous: Record | None = None
    """The record that was replaced, if the watch asked for it and the partition kept it."""
    transaction: str | None = None
    """The id of the transaction that made the change."""
    transaction_writes: int = 0
    """How many changes that transaction made, to keys of any range."""
    is_snapshot: bool = False
    """The key was there when `snapshot_and_watch` came to it; `revision` is that of its record."""
