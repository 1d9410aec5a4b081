"""A transaction's part in each partition, and the size limits of these parts."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import count
from typing import Final

from kvstore.client.dispatch.key_calls import KeyDispatcher
from kvstore.client.dispatch.outbox import OUTBOX_BYTES_MAX
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.limits import Limits
from kvstore.codec.locks import Fence
from kvstore.codec.routing import ANCHOR_PREFIX, key_hash
from kvstore.codec.transaction import (
    OPERATIONS_MAX,
    RANGE_BYTES_MAX,
    RANGE_KEYS_MAX,
    RANGES_MAX,
    Comparison,
    Operations,
    PartitionTransaction,
    RangeCheck,
    Relation,
    Subject,
    encode_transaction,
    number_operand,
)
from kvstore.errors import InvalidArgument
from kvstore.operations.operation import operation_bytes_max

TRANSACTION_BYTES_MAX: Final = OUTBOX_BYTES_MAX * 3 // 4
"""The size limit of all parts together. It leaves space in the client's queue for other callers."""
_REFERENCE_BYTES: Final = 12
"""The bytes that a step needs to refer to another partition, in addition to one of its keys."""


@dataclass(slots=True)
class TxnPart:
    """The conditions and operations of a transaction in one partition."""

    comparisons: list[Comparison] = field(default_factory=list)
    kinds: bytearray = field(default_factory=bytearray)
    keys: list[bytes] = field(default_factory=list)
    arguments: list[bytes] = field(default_factory=list)
    ranges: list[RangeCheck] = field(default_factory=list)
    range_sizes: list[int] = field(default_factory=list)
    """The bytes of the keys and records in each of `ranges`."""
    anchor: bytes = b""
    """A key that identifies the partition, for a part that has only range checks."""
    comes_last: bool = False
    """Whether this partition is the primary even if another has a higher number."""
    ordered_writes: int = 0
    """How many of the last operations belong into the entry that decides the transaction."""
    only_holds_lock: bool = False
    """Whether only `hold_lock` has brought this partition in. It is then never the primary."""

    @property
    def key(self) -> bytes:
        """Any one key of this part, which identifies the partition."""
        if self.keys:
            return self.keys[0]
        return self.comparisons[0].key if self.comparisons else self.anchor

    def key_at(self, position: int) -> bytes:
        """Returns the key of the operation at `position`, or `key` if there are none."""
        return self.keys[position] if self.keys else self.key

    @property
    def transaction(self) -> PartitionTransaction:
        """This partition's conditions and operations, as the transaction to encode and send."""
        operations = Operations(bytes(self.kinds), self.keys, self.arguments)
        return PartitionTransaction(self.comparisons, operations, Operations(), self.ranges)

    def add(self, kind: int, key: bytes, argument: bytes) -> None:
        """Adds an operation."""
        self.kinds.append(kind)
        self.keys.append(key)
        self.arguments.append(argument)


TxnParts = Mapping[PartitionId, TxnPart]


def needs_permit(dispatcher: KeyDispatcher, fence: Fence | None, key: bytes) -> bool:
    """Returns whether `fence` is exact, and its lock is in another partition than `key`."""
    if fence is None or not fence.is_exact:
        return False
    return dispatcher.partition_of(key) != dispatcher.partition_of(fence.lock)


def hold_lock(
    dispatcher: KeyDispatcher, parts: dict[PartitionId, TxnPart], fence: Fence | None
) -> None:
    """Adds a permit to `parts` if `fence` is exact. They then require its lock, and make the lock's
    next holder wait until they are decided. Safe to repeat.

    Enforces invariant F3 of docs/internals/protocols.md.
    """
    if fence is not None and fence.is_exact:
        home = parts.setdefault(dispatcher.partition_of(fence.lock), TxnPart(only_holds_lock=True))
        check = Comparison(fence.lock, Subject.HOLDER, Relation.EQUAL, number_operand(fence.token))
        if home.comparisons[-1:] != [check]:
            home.comparisons.append(check)


def anchor_of(partition: PartitionId, partitions: int) -> bytes:
    """Returns a synthetic key that hashes to `partition`. `partitions` is the partition count."""
    return _anchors(partitions)[partition]


@lru_cache(maxsize=8)
def _anchors(partitions: int) -> dict[PartitionId, bytes]:
    anchors: dict[PartitionId, bytes] = {}
    keys = (ANCHOR_PREFIX + b"%d" % number for number in count())
    while len(anchors) < partitions:
        key = next(keys)
        anchors.setdefault(partition_of_hash(key_hash(key), partitions), key)
    return anchors


def primary_of(parts: TxnParts) -> PartitionId:
    """Returns the primary partition, which decides whether the transaction commits.

    The primary is the partition with the highest number, unless a part `comes_last`. The others
    may prepare in ascending order. Of competing transactions that follow one order, one then gets
    all its keys.
    """
    for partition in parts:
        if parts[partition].comes_last:
            return partition
    highest = max(parts)
    return max(parts.keys() - {highest}) if parts[highest].only_holds_lock else highest


def check_limits(parts: TxnParts, limits: Limits, prefix: bytes) -> None:
    """Raises InvalidArgument if a part does not fit a log entry, or if the total size is too large.

    The error omits the `prefix` of keys.
    """
    primary = primary_of(parts)
    total = 0
    for partition, part in parts.items():
        where = f"in the partition of key {part.key.removeprefix(prefix)!r}"
        check_limit(len(part.comparisons), OPERATIONS_MAX, f"reads {where}")
        check_limit(len(part.keys), OPERATIONS_MAX, f"writes {where}")
        if part.ranges:
            keys = sum([check.count for check in part.ranges])
            check_range_limits(len(part.ranges), keys, sum(part.range_sizes))
        # A prepare refers to the primary, and the commit refers to all other partitions.
        referenced = parts.keys() - {primary} if partition == primary else {primary}
        size = len(part.key) + len(encode_transaction(part.transaction))
        size += sum(len(parts[each].key) + _REFERENCE_BYTES for each in referenced)
        check_limit(size, operation_bytes_max(limits), f"bytes {where}")
        total += size
    check_limit(total, TRANSACTION_BYTES_MAX, "bytes in all")


def fits_log_entries(parts: TxnParts, limits: Limits) -> bool:
    """Returns whether `parts` pass `check_limits`."""
    try:
        check_limits(parts, limits, b"")
    except InvalidArgument:
        return False
    return True


def check_range_limits(pages: int, keys: int, size: int) -> None:
    """Raises InvalidArgument if the ranges of one partition cannot be checked by one log entry."""
    check_limit(pages, RANGES_MAX, "pages of ranges in one partition")
    check_limit(keys, RANGE_KEYS_MAX, "keys in the ranges that it reads in one partition")
    check_limit(size, RANGE_BYTES_MAX, "bytes in the ranges that it reads in one partition")


def check_limit(number: int, limit: int, what: str) -> None:
    """Raises InvalidArgument if the transaction has more than `limit` of `what`."""
    if number > limit:
        raise InvalidArgument(
            f"the transaction has {number} {what}; the limit is {limit}. Nothing was applied; "
            "split it into smaller transactions"
        )
