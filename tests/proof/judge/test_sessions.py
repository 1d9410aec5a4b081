"""Session guarantees."""

import pytest

from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from kvstore.proof.judge.receipts import judge_sessions


def operations(*rows: str) -> History:
    """Builds a history from rows such as `0-1 put 5` and `2-3 get 4 p2 c2 stale`.

    A row gives times, op and revision, then partition and client (both default to 1), and the
    level.
    """
    history = History()
    for row in rows:
        times, op, revision, *more = row.split()
        invoked, returned = times.split("-")
        kind = OpKind(op)
        partition, client, level = 1, 1, None
        for word in more:
            if word[0] == "p" and word[1:].isdigit():
                partition = int(word[1:])
            elif word[0] == "c" and word[1:].isdigit():
                client = int(word[1:])
            else:
                level = word
        operation = Operation(
            *(client, kind, b"k", int(invoked), OpOutcome.OK, int(returned)),
            input=b"" if kind is OpKind.PUT else None,
            partition=partition,
            receipt=RecordedReceipt(int(revision), level=level),
        )
        history.add(operation)
    return history


@pytest.mark.parametrize(
    "rows",
    [
        ("0-1 put 5", "2-3 get 5"),
        ("0-1 put 5", "2-3 get 9", "4-5 get 9"),
        ("0-9 put 5", "2-3 get 4"),
        ("0-1 put 5", "2-3 get 4 c2"),
        ("0-1 put 5", "2-3 get 4 p2"),
        ("0-1 put 5", "2-3 get 4 stale"),
        ("0-1 get 9 stale", "2-3 get 4"),
        ("0-1 get 9", "0-1 get 4", "2-3 get 9"),
        ("0-1 get 9", "2-3 put 10"),
    ],
)
def test_valid_session_histories_pass(rows: tuple[str, ...]) -> None:
    assert judge_sessions(operations(*rows)) == []


@pytest.mark.parametrize(
    ("rows", "promise"),
    [
        (("0-1 put 5", "2-3 get 4"), "read your writes"),
        (("0-1 put 5", "2-3 get 4 session"), "read your writes"),
        (("0-1 delete 5", "2-3 get 4"), "read your writes"),
        (("0-1 put 5", "2-3 put 6", "4-5 get 5"), "read your writes"),
        (("0-1 get 5", "2-3 get 4"), "monotonic reads"),
        (("2-3 get 4", "0-1 get 5"), "monotonic reads"),
        (("0-1 get 5", "0-9 get 2", "2-3 get 4"), "monotonic reads"),
    ],
)
def test_violations_of_read_your_writes_and_monotonic_reads_are_found(
    rows: tuple[str, ...], promise: str
) -> None:
    (finding,) = judge_sessions(operations(*rows))
    assert finding.guarantee == promise
    assert "client 1 had seen revision" in finding.text()


def test_operations_without_a_receipt_are_ignored() -> None:
    history = operations("0-1 put 5", "2-3 get 4")
    history.operations[1].receipt = None
    assert judge_sessions(history) == []
