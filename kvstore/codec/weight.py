"""The weight of a command: its operations, plus the comparisons and operations in its transactions.

Replicas apply a command without a pause, and the time grows with its weight rather than its size.
So nodes refuse a command above SECTION_OPERATIONS_MAX, and clients fill commands up to that limit.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kvstore.codec.command import OperationKind
from kvstore.codec.limits import SECTION_OPERATIONS_MAX
from kvstore.codec.steps import decode_commit, decode_prepare
from kvstore.codec.transaction import decode_transaction

_WITH_TRANSACTION: Final = bytes(
    (OperationKind.TRANSACTION, OperationKind.PREPARE, OperationKind.COMMIT)
)
_PART_BYTES_MIN: Final = 8
"""Every comparison and operation of a transaction is encoded in at least this many bytes."""


def weight_of(kind: int, argument: bytes) -> int:
    """Returns the weight of one operation. Raises CodecError."""
    if kind not in _WITH_TRANSACTION:
        return 1
    if kind == OperationKind.PREPARE:
        transaction = decode_prepare(argument).transaction
    elif kind == OperationKind.COMMIT:
        transaction = decode_commit(argument).transaction
    else:
        transaction = decode_transaction(argument)
    branches = len(transaction.then.kinds) + len(transaction.otherwise.kinds)
    return 1 + len(transaction.comparisons) + branches


def weight_bound(kinds: bytes, arguments: Sequence[bytes]) -> int:
    """Returns an upper bound for the weight of some operations, without decoding them."""
    if len(kinds.translate(None, _WITH_TRANSACTION)) == len(kinds):
        return len(kinds)
    pairs = zip(kinds, arguments, strict=True)
    size = sum([len(argument) for kind, argument in pairs if kind in _WITH_TRANSACTION])
    return len(kinds) + size // _PART_BYTES_MIN


def count_that_fits(kinds: bytes, arguments: Sequence[bytes]) -> int:
    """Returns how many of the first operations fit into one command."""
    if weight_bound(kinds, arguments) > SECTION_OPERATIONS_MAX:
        weight = 0
        for count, kind in enumerate(kinds):
            weight += weight_of(kind, arguments[count])
            if weight > SECTION_OPERATIONS_MAX:
                return count
    return len(kinds)
