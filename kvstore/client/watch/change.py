"""The changes that watches return."""

from dataclasses import dataclass
from enum import StrEnum, unique
from typing import Generic

from kvstore.client.values import V
from kvstore.codec.record import Record


@unique
class ChangeKind(StrEnum):
    """What happened to a key."""

    PUT = "put"
    """The key has a new value or a new TTL."""
    DELETE = "delete"
    EXPIRY = "expiry"
    """The key's TTL ran out."""


@dataclass(frozen=True, slots=True)
class Change(Generic[V]):
    """A change to one key, as returned by a watch."""

    kind: ChangeKind
    key: bytes
    value: V | None
    """The new value. None if the key was deleted or expired, or if the watch uses `keys_only`."""
    revision: int
    """The revision of the change. Within a partition, changes arrive in revision order."""
    partition: int
    previous: Record | None = None
    """The record before the change, if the watch asked for `previous` and the partition kept it."""
    transaction: str | None = None
    """The id of the transaction that made the change, if any."""
    transaction_writes: int = 0
    """The total number of changes that the transaction made, including those to unwatched keys."""
    is_snapshot: bool = False
    """True for an existing key from the initial scan of `snapshot_and_watch`. `revision` is then
    that of the key's record."""
