"""The judge's checks of banks: the total, and the balance of each account."""

from random import Random

import pytest

from kvstore.proof.judge.banks import judge_bank, most_common_total
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome


def balances(*numbers: int) -> Operation:
    outputs = tuple([b"%d" % number for number in numbers])
    return Operation(1, OpKind.BALANCES, b"bank", 0, OpOutcome.OK, 1, outputs=outputs)


def bank(*rows: str) -> History:
    """From rows such as `0-5 20 from 0 to 1`, `3-? …`, `4-5! …` (failed), `6-9 = 50 50` (read)."""
    history = History()
    for row in rows:
        times, what = row.split(" ", 1)
        invoked, returned = times.split("-")
        ending = {"?": OpOutcome.UNKNOWN, "!": OpOutcome.FAIL}.get(returned[-1], OpOutcome.OK)
        end_ns = None if ending is OpOutcome.UNKNOWN else int(returned.rstrip("!"))
        begin_ns = int(invoked)
        if what.startswith("="):
            held = tuple([number.encode() for number in what.split()[1:]])
            history.add(
                Operation(1, OpKind.BALANCES, b"bank", begin_ns, ending, end_ns, outputs=held)
            )
        else:
            history.add(
                Operation(
                    2, OpKind.TRANSFER, b"bank", begin_ns, ending, end_ns, input=what.encode()
                )
            )
    return history


def test_transfers_that_preserve_the_total_pass() -> None:
    transfer = Operation(1, OpKind.TRANSFER, b"bank", 0, OpOutcome.UNKNOWN)
    history = History([balances(50, 50), transfer, balances(0, 100), balances(120, -20)])
    assert judge_bank(history.operations, 100) == []


@pytest.mark.parametrize("numbers", [(50, 40), (50, 60), (), (100, 100)])
def test_a_changed_total_is_found(numbers: tuple[int, ...]) -> None:
    (finding,) = judge_bank([balances(50, 50), balances(*numbers)], 100)
    assert f"add up to {sum(numbers)}, not to 100" in finding.text()


def test_a_non_numeric_balance_is_found() -> None:
    read = Operation(1, OpKind.BALANCES, b"bank", 0, OpOutcome.OK, 1, outputs=(b"50", b"many"))
    (finding,) = judge_bank([read], 50)
    assert "not a number" in finding.detail


@pytest.mark.parametrize(
    "rows",
    [
        ("0-1 = 50 50", "2-3 20 from 0 to 1", "4-5 = 30 70"),
        ("0-1 20 from 0 to 1", "2-3 = 30 70", "4-5 = 30 70"),
        ("0-1 = 50 50", "2-9 20 from 0 to 1", "3-4 = 50 50", "5-6 = 30 70"),
        ("0-1 = 50 50", "2-? 20 from 0 to 1", "3-4 = 50 50", "5-6 = 30 70"),
        ("0-1 = 50 50", "2-3! 20 from 0 to 1", "4-5 = 50 50"),
        ("0-1 = 50 50", "2-3 a present", "4-5 = 20 80"),
    ],
)
def test_valid_balances_pass(rows: tuple[str, ...]) -> None:
    assert judge_bank(bank(*rows).operations, 100) == []


@pytest.mark.parametrize(
    ("rows", "said"),
    [
        (
            ("0-1 = 50 50", "2-3 20 from 0 to 1", "4-5 = 10 90"),
            "0 held 10; given the transfers",
        ),
        (("0-1 = 50 50", "2-3 20 from 0 to 1", "4-5 = 50 50"), "must have held 30 to 30"),
        (("0-1 = 50 50", "2-3! 20 from 0 to 1", "4-5 = 30 70"), "must have held 50 to 50"),
        (("0-1 = 50 50", "2-? 20 from 0 to 1", "4-5 = 10 90"), "must have held 30 to 50"),
    ],
)
def test_a_transfer_that_is_lost_or_counts_twice_is_found_though_the_sum_is_right(
    rows: tuple[str, ...], said: str
) -> None:
    history = bank(*rows)
    findings = judge_bank(history.operations, 100)
    assert said in " ".join(finding.detail for finding in findings)
    assert len(findings) == 2  # one per account
    for finding in findings:
        assert finding.operations[0] is history.operations[0]
        assert finding.operations[-1] is history.operations[-1]


def test_a_second_violation_on_an_account_is_reported_too() -> None:
    rows = ["0-1 = 50 50", "2-3 5 from 0 to 1", "4-5 = 40 60", "6-7 5 from 0 to 1", "8-9 = 30 70"]
    assert len(judge_bank(bank(*rows).operations, 100)) == 4


@pytest.mark.parametrize("seed", range(5))
def test_an_atomic_bank_causes_no_false_positives(seed: int) -> None:
    random = Random(seed)
    held = [50, 50, 50]
    rows = []
    for effect in range(100, 20_000, 100):
        begin, end = effect - random.randrange(300), effect + random.randrange(300)
        if random.random() < 0.5:
            rows.append(f"{max(0, begin)}-{end} = {held[0]} {held[1]} {held[2]}")
            continue
        source, target = random.sample(range(3), 2)
        amount, is_unknown = random.randrange(9), random.random() < 0.1
        if not is_unknown or random.random() < 0.5:
            held[source] -= amount
            held[target] += amount
        ended = "?" if is_unknown else end
        rows.append(f"{max(0, begin)}-{ended} {amount} from {source} to {target}")
    assert judge_bank(bank(*rows).operations, 150) == []


def test_most_common_total_returns_the_most_frequent_sum_and_its_count() -> None:
    assert most_common_total([balances(50, 50), balances(90), balances(100), balances(1)]) == (
        100,
        2,
        4,
    )
    assert most_common_total([balances(7), balances(8)]) == (7, 1, 2)
    assert most_common_total([]) is None


@pytest.mark.parametrize(
    ("last_read", "verdict"), [("30 70", Verdict.UNDECIDED), ("30 50", Verdict.VIOLATION)]
)
def test_a_missing_transfer_can_explain_a_balance_but_not_a_wrong_total(last_read, verdict):
    operations = bank("0-1 = 50 50", "2-3 10 from 0 to 1", f"6-7 = {last_read}").operations
    assert judge(History(operations), bank_total=100).verdict is Verdict.VIOLATION
    truncated = History(operations, truncation_reason="the recorder was killed")
    assert judge(truncated, bank_total=100).verdict is verdict
