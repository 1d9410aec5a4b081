"""Transactions: each anomaly is reported by name, and serializable histories pass."""

from random import Random

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Guarantee, Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.serializability.transactions import judge_transactions
from tests.proof.judge.transactional import (
    TxnHistoryConfig,
    is_strictly_serializable,
    judged,
    name_of,
    serial_history,
    swap_reads,
    transaction,
)

# Each anomaly in the smallest history that has it, and a neighbour without it. `x+1` appends to a
# list, `x:1` writes a register, `x=1` reads either, and `x=` finds nothing.
ANOMALIES = [
    (
        "G0",
        ("0-9 x+1 y+1", "0-9 x+2 y+2", "10-11 x=1;2 y=2;1"),
        ("0-9 x+1 y+1", "0-9 x+2 y+2", "10-11 x=2;1 y=2;1"),
    ),
    ("G1a", ("0-9! x+1", "0-9 x=1"), ("0-? x+1", "0-9 x=1")),
    ("G1a", ("0-9! x:1", "0-9 x=1"), ("0-9! x:1", "0-9 x=")),
    ("G1b", ("0-9 x+1 x+2", "0-9 x=1"), ("0-9 x+1 x+2", "0-9 x=1;2")),
    ("G1b", ("0-9 x:1 x:2", "0-9 x=1"), ("0-9 x:1 x:2", "0-9 x=2")),
    ("G1c", ("0-9 x+1 y=1", "0-9 y+1 x=1"), ("0-9 x+1 y=1", "0-9 y+1 x=")),
    ("G1c", ("0-9 x:1 y=1", "0-9 y:1 x=1"), ("0-9 x:1 y=", "0-9 y:1 x=1")),
    ("OTV", ("0-9 x+1 y+1", "0-9 x=1 y="), ("0-9 x+1 y+1", "0-9 x=1 y=1")),
    ("OTV", ("0-9 x:1 y:1", "0-9 x=1 y="), ("0-9 x:1 y:1", "0-9 x= y=")),
    ("lost update", ("0-9 x= x+1", "0-9 x= x+2"), ("0-9 x= x+1", "0-9 x=1 x+2")),
    ("lost update", ("0-9 x= x:1", "0-9 x= x:2"), ("0-9 x= x:1", "0-9 x:2")),
    ("G-single", ("0-9 x+1 y+1", "0-9 y= x=1"), ("0-9 x+1 y+1", "0-9 y= x=")),
    ("G-single", ("0-9 x:1 y:1", "0-9 y= x=1"), ("0-9 x:1", "0-9 y:1", "0-9 y= x=1")),
    (
        "G-nonadjacent",
        ("0-9 x+1", "0-9 y+1", "0-9 x=1 y=", "0-9 x= y=1"),
        ("0-9 x+1", "0-9 y+1", "0-9 x=1 y=", "0-9 x=1 y=1"),
    ),
    ("G2-item", ("0-9 x= y+1", "0-9 y= x+1"), ("0-9 x= y+1", "0-9 y=1 x+1")),
    ("G2-item", ("0-9 x= y:1", "0-9 y= x:1"), ("0-9 x= y:1", "0-9 z= x:1")),
    (
        "G0-realtime",
        ("0-1 x+1", "2-3 x+2", "4-5 x=2;1"),
        ("0-2 x+1", "2-3 x+2", "4-5 x=2;1"),
    ),
    (
        "G0-realtime",
        ("0-9 x:1 y:1", "0-9 x:2 y:2", "10-11 x=1 y=2"),
        ("0-9 x:1 y:1", "0-9 x:2 y:2", "10-11 x=2 y=2"),
    ),
    ("G1c-realtime", ("0-1 x=1", "2-3 x+1"), ("0-2 x=1", "2-3 x+1")),
    ("G1c-realtime", ("0-1 x=1", "2-? x:1"), ("0-2 x=1", "2-? x:1")),
    (
        "G-single-realtime",
        ("0-1 x+1", "2-3 x=1", "4-5 x="),
        ("0-4 x+1", "2-4 x=1", "4-5 x="),
    ),
    ("G-single-realtime", ("0-1 x:1", "2-3 x="), ("0-2 x:1", "2-3 x=")),
    (
        "G-single-realtime",
        ("0-1 x:1", "2-3 x:2", "4-5 x=1"),
        ("0-2 x:1", "2-3 x:2", "4-5 x=1"),
    ),
    (
        "G-single-realtime",
        ("0-9 x:1", "0-3 x:2", "4-5 x=1", "6-7 x=2"),
        ("0-9 x:1", "0-3 x:2", "4-6 x=1", "6-7 x=2"),
    ),
    (
        "G2-item-realtime",
        ("0-1 y+1", "0-9 y= x+1", "2-3 x="),
        ("0-2 y+1", "0-9 y= x+1", "2-3 x="),
    ),
    ("internal inconsistency", ("0-9 x+1 x=",), ("0-9 x+1 x=1",)),
    ("internal inconsistency", ("0-9 x:1 x:2 x=1",), ("0-9 x:1 x:2 x=2",)),
    ("internal inconsistency", ("0-9 x= x=1", "0-9 x+1"), ("0-9 x= x=", "0-9 x+1")),
    ("internal inconsistency", ("0-9 x=1 x:1",), ("0-9 x= x:1",)),
    ("duplicate", ("0-9 x+1", "0-9 x=1;1"), ("0-9 x+1", "0-9 x=1")),
    ("lost append", ("0-1 x+1", "2-3 x="), ("0-2 x+1", "2-3 x=")),
    (
        "forked list",
        ("0-9 x+1", "0-9 x+2", "0-9 x=1", "0-9 x=2"),
        ("0-9 x+1", "0-9 x+2", "0-9 x=2"),
    ),
    ("made up", ("0-9 x=1",), ("0-9 x=",)),
    ("made up", ("0-9 x+1", "0-9 x=2;1"), ("0-9 x+1", "0-? x+2", "0-9 x=2;1")),
]


@pytest.mark.parametrize(("name", "bad", "good"), ANOMALIES)
def test_an_anomaly_is_reported_by_name_and_a_similar_valid_history_passes(
    name: str, bad: tuple[str, ...], good: tuple[str, ...]
) -> None:
    (finding,) = judged(*bad)
    assert name_of(finding) == name
    assert not is_strictly_serializable([transaction(row) for row in bad])
    assert judged(*good) == []
    assert is_strictly_serializable([transaction(row) for row in good])


def test_a_cycle_is_explained_transaction_by_transaction() -> None:
    (finding,) = judged("0-9 x+1 y+1", "0-9 y= x=1")
    assert finding.text().splitlines() == [
        "transactions: G-single (read skew): the answers fit no order of these 2 transactions",
        "client  operation                            answer  invoked   returned",
        '1       txn append "x" "1", append "y" "1"   ok      0.000 ms  0.000 ms',
        '1       txn get "y" = absent, get "x" = "1"  ok      0.000 ms  0.000 ms',
        'The 1st comes before the 2nd: it wrote "1" to "x", and the 2nd read that.',
        'The 2nd comes before the 1st: it read "y" as it was before the 1st wrote "1".',
    ]


def test_a_real_time_dependency_is_shown_with_the_transactions_that_prove_it() -> None:
    (finding,) = judged("0-9 r:1", "0-3 r:2", "4-5 r=1", "6-7 r=2")
    assert [each.invoked_ns for each in finding.operations] == [4, 0, 6]
    assert finding.reasons == (
        'The 1st comes before the 2nd: it read "r" as it was before the 2nd wrote "2", and that'
        ' came later: it had ended before the 3rd, which read "2", began.',
        "The 2nd comes before the 1st: it had ended before the 1st began.",
    )


def test_the_shortest_cycle_is_shown() -> None:
    rows = [f"0-99 k{number}= k{number + 1}+1" for number in range(30)]
    (finding,) = judged(*rows, "0-99 k30= k0+1", "0-99 k3= k2+2")
    assert len(finding.operations) == 2


def test_a_transaction_of_unknown_outcome_counts_once_one_of_its_writes_is_read() -> None:
    half = "0-? x+1 y+1"
    assert judged(half, "2-3 x= y=") == []
    assert name_of(judged(half, "2-3 x=1 y=")[0]) == "OTV"
    # Its reads count too: the first transaction, whose write it read, took effect.
    assert name_of(judged("0-? x+1 y+1", "1-? x=1 z+1", "2-3 z=1 y=")[0]) == "G-single"


def test_a_value_that_was_written_twice_cannot_be_judged() -> None:
    with pytest.raises(ConfigurationError, match='write "1" to "x" twice'):
        judged("0-9 x:1", "0-9 x:1")


@pytest.mark.parametrize("seed", range(40))
def test_a_serial_execution_passes_however_transactions_overlap(seed: int) -> None:
    random = Random(seed)
    load = TxnHistoryConfig(
        keys=random.choice((1, 4, 20)),
        overlap=random.choice((1, 4, 20)),
        unknown=random.choice((0.0, 0.2)),
    )
    assert judge_transactions(serial_history(random, load)) == []


def test_swapped_reads_are_nearly_always_found() -> None:
    found = 0
    for seed in range(100):
        random = Random(seed)
        history = serial_history(random, TxnHistoryConfig(transactions=100))
        assert swap_reads(random, history)
        found += bool(judge_transactions(history))
    assert found >= 97


def few_with_swapped_reads(random: Random, lists: float) -> list[Operation]:
    overlap = random.choice((1, 4))
    load = TxnHistoryConfig(random.randint(2, 5), keys=2, steps_max=3, overlap=overlap, lists=lists)
    history = serial_history(random, load)
    swap_reads(random, history)
    return history


def test_the_verdict_on_list_transactions_agrees_with_brute_force() -> None:
    accused = 0
    for seed in range(500):
        history = few_with_swapped_reads(Random(seed), lists=1.0)
        is_accused = bool(judge_transactions(history))
        assert is_accused != is_strictly_serializable(history), seed
        accused += is_accused
    assert 100 < accused < 400


def test_register_transactions_have_few_missed_cycles_and_no_false_positives() -> None:
    """Only real time orders the versions that no transaction both read and overwrote."""
    accused = missed = 0
    for seed in range(500):
        history = few_with_swapped_reads(Random(seed), lists=0.3)
        is_accused, is_fine = bool(judge_transactions(history)), is_strictly_serializable(history)
        assert not (is_accused and is_fine), seed
        accused += is_accused
        missed += not is_accused and not is_fine
    assert accused > 60
    assert missed <= accused // 50


# Transactions together with other operations


def plain(op: OpKind, key: bytes, begin: int, value: bytes | None) -> Operation:
    read, written = (value, None) if op is OpKind.GET else (None, value)
    return Operation(2, op, key, begin, OpOutcome.OK, begin + 1, input=written, output=read)


def test_operations_on_other_keys_are_judged_separately() -> None:
    transactions = [transaction("0-9 x+1"), transaction("10-11 x=")]
    history = History(
        [*transactions, plain(OpKind.PUT, b"r", 0, b"1"), plain(OpKind.GET, b"r", 2, b"1")]
    )
    promises = {each.guarantee: each for each in judge(history).guarantees}
    assert promises[Guarantee.TRANSACTIONS].verdict is Verdict.VIOLATION
    assert promises[Guarantee.TRANSACTIONS].operations == 2
    assert promises[Guarantee.REGISTERS].verdict is Verdict.FINE


def test_a_plain_operation_on_a_transactional_key_counts_as_a_transaction() -> None:
    history = History([transaction("0-1 r:1 s:1"), plain(OpKind.GET, b"r", 2, b"1")])
    assert judge(history).verdict is Verdict.FINE
    history.add(plain(OpKind.GET, b"s", 4, None))
    judgement = judge(history)
    assert [each.guarantee for each in judgement.guarantees] == [Guarantee.TRANSACTIONS]
    assert name_of(judgement.findings[0]) == "G-single-realtime"


def test_a_key_with_mixed_data_types_is_undecided_and_the_others_are_judged() -> None:
    history = History([transaction("0-1 n:1 x+1"), plain(OpKind.INCREMENT, b"n", 2, b"1")])
    judgement = judge(history)
    assert judgement.verdict is Verdict.UNDECIDED
    (undecided,) = judgement.undecided
    assert undecided.text() == 'key "n": no data type has all of these operations: increment, put'
    history.add(transaction("2-3 x="))
    assert judge(history).verdict is Verdict.VIOLATION


def test_what_missing_operations_may_explain_is_undecided() -> None:
    """The horizon is at 5: whoever wrote "2" may have begun then."""
    write, late = transaction("0-1 x+1"), transaction("4-9 x=1;2")
    late.client = 2
    history = History([write, transaction("2-3 x=1"), transaction("4-5 x=1"), late])
    assert judge(history).verdict is Verdict.VIOLATION
    history.truncation_reason = "it is"
    assert judge(history).verdict is Verdict.UNDECIDED
    history.operations[1] = transaction("2-3 x=")
    assert judge(history).verdict is Verdict.VIOLATION
