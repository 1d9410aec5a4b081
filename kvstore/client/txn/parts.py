"""The part of a transaction in each partition, and the limits that the parts must keep."""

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
"""Of all parts together. The rest of the client's queue stays free for other callers."""
_REFERENCE_BYTES: Final = 12
"""What a step needs to refer to another partition, beside a key of that partition."""


@dataclass(slots=True)
class Part:
    """What a transaction does in one partition."""

    comparisons: list[Comparison] = field(default_factory=list)
    kinds: bytearray = field(default_factory=bytearray)
    keys: list[bytes] = field(default_factory=list)
    arguments: list[bytes] = field(default_factory=list)

    @property
    def key(self) -> bytes:
        """One of its keys."""
        return self.keys[0] if self.keys else self.comparisons[0].key

    @property
    def transaction(self) -> Transaction:
        """As it travels."""
        operations = Operations(bytes(self.kinds), self.keys, self.arguments)
        return Transaction(self.comparisons, operations, Operations())

    def add(self, kind: int, key: bytes, argument: bytes) -> None:
        """Adds an operation."""
        self.kinds.append(kind)
        self.keys.append(key)
        self.arguments.append(argument)


Parts = Mapping[PartitionId, Part]


def home_of(parts: Parts) -> PartitionId:
    """The partition that decides. It is the highest, so transactions that prepare in order cannot
    block each other for ever."""
    return max(parts)


def check_limits(parts: Parts, limits: Limits, cut: int) -> None:
    """Raises InvalidArgument if a node would refuse one of `parts`, or all of them are too large.

    The error names a key without its first `cut` bytes.
    """
    home = home_of(parts)
    total = 0
    for partition, part in parts.items():
        where = f"in the partition of key {part.key[cut:]!r}"
        _check(len(part.comparisons), OPERATIONS_MAX, f"reads {where}")
        _check(len(part.keys), OPERATIONS_MAX, f"writes {where}")
        # A prepare names the home, and the commit names all other partitions.
        named = parts.keys() - {home} if partition == home else {home}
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
