"""Range checks are found without decoding their transaction."""

import pytest

from kvstore.codec.command import OperationKind
from kvstore.codec.steps import Commit, Prepare, checks_ranges, encode_commit, encode_prepare
from kvstore.codec.transaction import (
    Operations,
    PartitionTransaction,
    RangeCheck,
    encode_transaction,
)


@pytest.mark.parametrize("ranges", [[], [RangeCheck(b"a", b"b", 1, 1)]])
def test_each_operation_with_a_transaction_shows_whether_it_checks_ranges(ranges):
    part, txn_id = PartitionTransaction([], Operations(), Operations(), ranges), bytes(16)
    for kind, argument in [
        (OperationKind.TRANSACTION, encode_transaction(part)),
        (OperationKind.PREPARE, encode_prepare(Prepare(txn_id, 1, b"key", part))),
        (OperationKind.PREPARE, encode_prepare(Prepare(txn_id, 1, b"key", part, piece=2))),
        (OperationKind.COMMIT, encode_commit(Commit(txn_id, 1, 1, [2, 3], [b"a", b"bc"], part))),
    ]:
        assert checks_ranges(kind, argument) is bool(ranges)
