"""A transaction's part in each partition, and the size limits of these parts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kvstore.client.dispatch.outbox import OUTBOX_BYTES_MAX
from kvstore.cluster.ids import PartitionId
from kvstore.codec.limits import Limits
from kvstore.codec.transaction import (
    OPERATIONS_MAX,
    Comparison,
    Operations,
    Transaction,
    encode_transaction,
)
from kvstore.errors import InvalidArgument
from kvstore.operations.operation import operation_bytes_max

TRANSACTION_BYTES_MAX: Final = OUTBOX_BYTES_MAX * 3 // 4
"""The size limit of all parts together. It leaves space in the client's queue for other callers."""
_REFERENCE_BYTES: Final = 12
"""The bytes that a step needs to refer to another partition, in addition to one of its keys."""


@dataclass(slots=True)
class Part:
    """The comparisons and operations of a transaction in one partition."""

    comparisons: list[Comparison] = field(default_factory=list)
    kinds: bytearray = field(default_factory=bytearray)
    keys: list[bytes] = field(default_factory=list)
    arguments: list[bytes] = field(default_factory=list)

    @property
    def key(self) -> bytes:
        """Any one key of this part, which identifies the partition."""
        return self.keys[0] if self.keys else self.comparisons[0].key

    @property
    def transaction(self) -> Transaction:
        """This part in its wire form."""
        operations = Operations(bytes(self.kinds), self.keys, self.arguments)
        return Transaction(self.comparisons, operations, Operations())

    def add(self, kind: int, key: bytes, argument: bytes) -> None:
        """Adds an operation."""
        self.kinds.append(kind)
        self.keys.append(key)
        self.arguments.append(argument)


Parts = Mapping[PartitionId, Part]


def primary_of(parts: Parts) -> PartitionId:
    """Returns the primary partition, which decides the transaction.

    It is the highest partition, so transactions that prepare in order cannot block each other
    forever.
    """
    return max(parts)


def check_limits(parts: Parts, limits: Limits, cut: int) -> None:
    """Raises InvalidArgument if a node would reject a part, or if the total size is too large.

    The error omits the first `cut` bytes of keys.
    """
    primary = primary_of(parts)
    total = 0
    for partition, part in parts.items():
        where = f"in the partition of key {part.key[cut:]!r}"
        _check(len(part.comparisons), OPERATIONS_MAX, f"reads {where}")
        _check(len(part.keys), OPERATIONS_MAX, f"writes {where}")
        # A prepare refers to the primary, and the commit refers to all other partitions.
        named = parts.keys() - {primary} if partition == primary else {primary}
        size = len(part.key) + len(encode_transaction(part.transaction))
        size += sum(len(parts[each].key) + _REFERENCE_BYTES for each in named)
        _check(size, operation_bytes_max(limits), f"bytes {where}")
        total += size
    _check(total, TRANSACTION_BYTES_MAX, "bytes in all")


def _check(count: int, limit: int, what: str) -> None:
    if count > limit:
        raise InvalidArgument(
            f"the transaction has {count} {what}; the limit is {limit}. Nothing was applied; "
            "split it into smaller transactions"
        )
