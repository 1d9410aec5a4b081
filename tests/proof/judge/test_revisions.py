"""Reads are checked against the revisions in their receipts."""

import pytest

from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from kvstore.proof.judge.receipts import judge_revisions


def register(*rows: str) -> list[Operation]:
    """From rows such as `0-1 put a @5`, `2-? delete`, `4-5 get a @7 stale`; @ is the revision."""
    operations = []
    for row in rows:
        times, op, *words = row.split()
        invoked, returned = times.split("-")
        kind, ending = OpKind(op), OpOutcome.UNKNOWN if returned == "?" else OpOutcome.OK
        values = [word.encode() for word in words if word[0] != "@" and word != "stale"]
        value = values[0] if values else None
        revisions = [int(word[1:]) for word in words if word[0] == "@"]
        level = "stale" if "stale" in words else None
        operations.append(
            Operation(
                *(1, kind, b"k", int(invoked), ending),
                None if ending is OpOutcome.UNKNOWN else int(returned),
                input=None if kind is OpKind.GET else value,
                output=value if kind is OpKind.GET else None,
                receipt=RecordedReceipt(revisions[0], level=level) if revisions else None,
            )
        )
    return operations


@pytest.mark.parametrize(
    "rows",
    [
        ("0-1 put a @5", "2-3 get a @5"),
        ("0-1 put a @5", "2-3 put b @8", "4-5 get a @7 stale"),
        ("0-1 put a @5", "2-3 get @4 stale"),
        ("0-1 put a @5", "2-? put b", "4-5 get b @9"),
        ("0-1 put a @5", "0-9 delete", "4-5 get @9"),
        ("0-1 put a @5", "2-? delete", "4-5 get @9", "6-7 get a @9"),
        ("0-1 get a @9",),
        ("0-1 put a", "2-3 get b @9"),
    ],
)
def test_a_read_of_the_value_at_its_revision_passes(rows: tuple[str, ...]) -> None:
    assert judge_revisions(register(*rows)) == []


@pytest.mark.parametrize(
    ("rows", "said"),
    [
        (("0-1 put a @5", "2-3 put b @8", "4-5 get a @8"), '"a", overwritten at 8'),
        (("0-1 put a @5", "2-3 put b @8", "4-5 get a @9 stale"), '"a", overwritten at 8'),
        (("0-1 put a @5", "2-3 put b @8", "4-5 get b @7 stale"), '"b", not written until 8'),
        (("0-1 put a @5", "2-3 get @5"), "nothing, overwritten at 5"),
        (("0-1 delete", "2-3 put a @5", "4-5 get @5"), "nothing, overwritten at 5"),
        (("0-1 put a @5", "2-3 get b @4"), '"b"; nobody wrote it'),
    ],
)
def test_a_read_of_a_value_not_current_at_its_revision_is_found(
    rows: tuple[str, ...], said: str
) -> None:
    (finding,) = judge_revisions(register(*rows))
    assert said in finding.detail
    assert finding.guarantee == "receipt"
