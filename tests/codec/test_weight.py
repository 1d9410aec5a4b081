"""The weight of a command counts the parts of its transactions."""

import pytest

from kvstore.codec.byteslist import CodecError, decode_list, encode_list
from kvstore.codec.command import OperationKind
from kvstore.codec.limits import SECTION_OPERATIONS_MAX
from kvstore.codec.steps import Commit, Prepare, encode_commit, encode_prepare
from kvstore.codec.transaction import (
    Comparison,
    Operations,
    PartitionTransaction,
    Relation,
    Subject,
    encode_transaction,
)
from kvstore.codec.weight import COMPLEX_WEIGHT_MAX, count_that_fits, weight_bound, weight_of

SMALLEST = PartitionTransaction(
    [Comparison(b"", Subject.VALUE, Relation.EQUAL, b"")] * 1000,
    Operations(bytes([OperationKind.DELETE]) * 23, [b""] * 23, [b""] * 23),
    Operations(),
)


@pytest.mark.parametrize(
    ("kind", "argument", "weight"),
    [
        (OperationKind.PUT, b"v" * 9999, 1),
        (OperationKind.CHANGE, b"\1\1", 1),
        (OperationKind.TRANSACTION, encode_transaction(SMALLEST), 1024),
        (OperationKind.PREPARE, encode_prepare(Prepare(bytes(16), 1, b"h", SMALLEST)), 1024),
        (OperationKind.COMMIT, encode_commit(Commit(bytes(16), 1, 0, [], [], SMALLEST)), 1024),
    ],
    ids=["put", "change", "transaction", "prepare", "commit"],
)
def test_a_command_is_filled_up_to_the_limit(kind: int, argument: bytes, weight: int) -> None:
    assert weight_of(kind, argument) == weight <= weight_bound(bytes([kind]), [argument])
    limit = SECTION_OPERATIONS_MAX if kind == OperationKind.PUT else COMPLEX_WEIGHT_MAX
    fitting = limit // weight
    for count in (1, fitting, fitting + 1):
        assert count_that_fits(bytes([kind]) * count, [argument] * count) == min(count, fitting)


def test_a_list_with_too_many_entries_is_refused() -> None:
    data = encode_list([b"a"] * 3)
    assert decode_list(data, 0, 3)[0] == [b"a"] * 3
    with pytest.raises(CodecError, match="a list has 3 entries; the limit is 2"):
        decode_list(data, 0, 2)
