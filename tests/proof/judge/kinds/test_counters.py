"""The judge's checks of counters."""

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.judge.counters import judge_counter
from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt


def counter(*rows: str) -> History:
    """Builds a history from rows such as `0-5 +2` and `3-? -1` (unknown outcome).

    `4-5! +1` failed, `4-5 +1=3` returned 3, and `6-9 =1` is a read.
    """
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
def test_valid_counter_histories_pass(rows: tuple[str, ...]) -> None:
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
def test_a_read_outside_the_possible_bounds_is_found(rows: tuple[str, ...], bounds: str) -> None:
    (finding,) = judge_counter(counter(*rows).operations)
    assert f"it must have held {bounds}" in finding.detail


def test_a_stale_read_is_not_judged() -> None:
    history = counter("0-1 +1", "2-3 =")
    history.operations[-1].receipt = RecordedReceipt(0, level="stale")
    assert judge_counter(history.operations) == []


def test_a_read_of_a_non_numeric_value_is_found() -> None:
    (finding,) = judge_counter(counter("0-1 +1", "2-3 =many").operations)
    assert "it held many, which is not a number" in finding.detail


def test_an_increment_by_a_non_numeric_amount_is_rejected_as_invalid_input() -> None:
    with pytest.raises(ConfigurationError, match=r'input of increment is "\+some", not a decimal'):
        judge_counter(counter("0-1 +some").operations)


def test_a_counter_that_decreases_without_a_decrement_is_found() -> None:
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
def test_increments_with_impossible_results_are_found(rows: tuple[str, ...], detail: str) -> None:
    findings = judge_counter(counter(*rows).operations)
    assert any(detail in finding.detail for finding in findings)


@pytest.mark.parametrize(
    "rows",
    [
        ("0-? +1", "2-3 =1", "4-5 +5", "6-7 =5"),
        ("0-9 +1", "2-3 =1", "4-5 +5", "6-7 =5"),
        ("0-? +1", "2-3 =1", "4-5 +5=5"),
        ("0-? +1", "2-3 =1", "4-5 -5", "6-7 =-5"),
        ("0-? -1", "2-3 =-1", "4-5 =0"),
        ("0-? +5", "0-? -5", "1-2 =5", "3-4 =0", "5-6 =5"),
    ],
)
def test_a_write_that_was_read_must_not_vanish(rows: tuple[str, ...]) -> None:
    assert judge_counter(counter(*rows[:-1]).operations) == []
    (finding,) = judge_counter(counter(*rows).operations)
    assert "had held" in finding.detail
