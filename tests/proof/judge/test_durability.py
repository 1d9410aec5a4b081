"""A write counts as checked for loss only if a later read could have missed it."""

from typing import Any

import pytest

from kvstore.proof.judge.durability import count_writes
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt, TxnStep


def ok(op: OpKind, key: bytes, at_ns: int, **fields: Any) -> Operation:
    return Operation(1, op, key, at_ns, OpOutcome.OK, at_ns + 10, **fields)


PUT = ok(OpKind.PUT, b"a/1", 0, input=b"v")
GET = ok(OpKind.GET, b"a/1", 20)
PUT_BOTH = ok(OpKind.TXN, b"t", 0, steps=[TxnStep(OpKind.PUT, k, b"v") for k in (b"a/1", b"a/2")])


@pytest.mark.parametrize(
    ("operations", "checked", "unread"),
    [
        ([PUT, GET], 1, 0),
        ([PUT, ok(OpKind.GET, b"a/1", 5)], 0, 1),
        ([PUT, ok(OpKind.GET, b"a/", 20)], 0, 1),
        ([PUT, ok(OpKind.GET, b"a/1", 20, receipt=RecordedReceipt(1, level="stale"))], 0, 1),
        ([PUT, ok(OpKind.TXN, b"t", 20, steps=[TxnStep(OpKind.GET, b"a/1")])], 1, 0),
        ([PUT_BOTH, GET], 0, 1),
        ([PUT_BOTH, ok(OpKind.SCAN, b"a/", 20, outputs=())], 1, 0),
        ([ok(OpKind.CAS, b"a/1", 0, input=b"v", applied=False), GET], 0, 0),
        ([PUT, Operation(1, OpKind.DELETE, b"a/1", 0, OpOutcome.UNKNOWN), GET], 0, 0),  # a TTL
    ],
)
def test_which_writes_are_checked(operations: list[Operation], checked: int, unread: int) -> None:
    counts = count_writes(operations)
    assert (counts.checked, counts.unread) == (checked, unread)
