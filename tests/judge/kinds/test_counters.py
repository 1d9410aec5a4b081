"""Counters."""

from __future__ import annotations

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.judge.counters import judge_counter
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt


def counter(*rows: str) -> History:
    """From rows such as `0-5 +2`, `3-? -1`, `4-5! +1` (failed), `4-5 +1=3` (it came to 3) and
    `6-9 =1` (a read)."""
    history = History()
    for client, row in enumerate(rows):
        times, what = row.split()
        invoked, returned = times.split("-")
        failed = returned.endswith("!")
        ending = (
            OpOutcome.UNKNOWN if returned == "?" else OpOutcome.FAIL if failed else OpOutcome.OK
        )
        end_ns = None if returned == "?" else int(returned.rstrip("!"))
        begin_ns = int(invoked)
        if what.startswith("="):
            output = None if what == "=" else what[1:].encode()
            read = Operation(client, OpKind.GET, b"c", begin_ns, ending, end_ns, output=output)
            history.add(read)
        else:
            amount, _, came_to = what.encode().partition(b"=")
            increment = Operation(
                client,
                OpKind.INCREMENT,
                b"c",
                begin_ns,
                ending,
                end_ns,
                amount,
                output=came_to or None,
            )
            history.add(increment)
    return history


@pytest.mark.parametrize(
    "rows",
    [
        ("0-1 +1", "2-3 =1"),
        ("0-1 +1", "0-? +2", "2-3 =1"),
        ("0-1 +1", "0-? +2", "2-3 =3"),
        ("0-9 +1", "2-3 =0", "4-5 =1"),
        ("2-3 =", "4-5 +1"),
        ("0-1 +5", "2-9 -2", "3-4 =3"),
        ("0-1 +5", "2-9 -2", "3-4 =5"),
        ("0-1! +1", "2-3 =0"),
        ("0-5 +1", "5-6 =0"),
        ("0-1 +1=1", "2-3 +1=2", "4-5 +1=3", "6-7 =3"),
        ("0-1 +1=1", "2-? +1", "4-5 +1=2", "6-7 =2"),
        ("0-1 +1=1", "2-? +1", "4-5 +1=3", "6-7 =3"),
        ("0-9 +2=5", "0-9 +3=3"),
        ("0-9 +2=2", "0-9 -1=-1"),
    ],
)
def test_what_a_counter_can_hold_is_right(rows: tuple[str, ...]) -> None:
    assert judge_counter(counter(*rows).operations) == []


@pytest.mark.parametrize(
    ("rows", "bounds"),
    [
        (("0-1 +1", "2-3 ="), "1 to 1"),
        (("0-1 +1", "2-3 =2"), "1 to 1"),
        (("0-1 +1", "0-? +2", "2-3 =4"), "1 to 3"),
        (("0-1 +1", "4-5 +1", "2-3 =2"), "1 to 1"),
        (("0-1 +5", "2-3 -2", "4-5 =5"), "3 to 3"),
        (("0-1 +5", "2-? -2", "4-5 =2"), "3 to 5"),
        (("0-1! +1", "0-1 +1", "2-3 =2"), "1 to 1"),
    ],
)
def test_what_a_counter_cannot_hold_is_found(rows: tuple[str, ...], bounds: str) -> None:
    (finding,) = judge_counter(counter(*rows).operations)
    assert f"it must have held {bounds}" in finding.detail


def test_a_read_that_asked_for_less_is_not_judged() -> None:
    history = counter("0-1 +1", "2-3 =")
    history.operations[-1].receipt = RecordedReceipt(0, level="stale")
    assert judge_counter(history.operations) == []


def test_what_is_no_number_is_found_where_it_was_read() -> None:
    (finding,) = judge_counter(counter("0-1 +1", "2-3 =many").operations)
    assert "it held many; it must have held 1 to 1" in finding.detail


def test_what_is_no_number_is_named_where_it_was_asked_for() -> None:
    with pytest.raises(ConfigurationError, match=r'input of increment is "\+some", not a decimal'):
        judge_counter(counter("0-1 +some").operations)


def test_a_counter_that_nothing_lowers_does_not_fall() -> None:
    (finding,) = judge_counter(counter("0-? +5", "0-? +2", "1-2 =5", "3-4 =2").operations)
    assert "it held 2 after it had held 5" in finding.detail
    assert len(finding.operations) == 2
    assert judge_counter(counter("0-? +5", "1-3 =5", "3-4 =0").operations) == []
    assert judge_counter(counter("0-? +5", "0-? -5", "1-2 =5", "3-4 =0").operations) == []


@pytest.mark.parametrize(
    ("rows", "detail"),
    [
        (("0-1 +1=1", "2-3 +1=3"), "an increment returned 3; it must have returned 2 to 2"),
        (("0-9 +1=1", "0-9 +1=1"), "increments returned 1 and 1: one of them is lost"),
        (("0-9 +2=3", "0-9 +2=2", "0-? +1"), "returned 2 and 3: one of them is lost"),
        (("0-1 +1=2", "2-3 +1=1"), "an increment returned 2; it must have returned 1 to 1"),
        (("0-1 +1=2", "0-3 +1=1", "4-5 +1=2"), "returned 2 and 2"),
    ],
)
def test_increments_that_came_to_what_they_cannot_are_found(
    rows: tuple[str, ...], detail: str
) -> None:
    findings = judge_counter(counter(*rows).operations)
    assert any(detail in finding.detail for finding in findings)
