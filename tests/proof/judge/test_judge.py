"""The judge as a whole: guarantees per key, limits, planted violations and false positives."""

from dataclasses import replace
from random import Random

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import SearchLimits, judge
from kvstore.proof.judge.judgement import Guarantee, Judgement, Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from tests.proof.judge.histories import PLANTS, RegisterHistoryConfig, bad_history, good_history
from tests.proof.judge.objects import OBJECTS, ObjectHistoryConfig


def done(kind: OpKind, key: bytes, begin: int, end: int, **more: object) -> Operation:
    operation = Operation(1, OpKind.TRANSFER, key, begin, OpOutcome.OK, end)
    return replace(operation, op=kind, **more)  # type: ignore[arg-type]


def verdicts(judgement: Judgement) -> dict[Guarantee, Verdict]:
    return {each.guarantee: each.verdict for each in judgement.guarantees}


ONE_OF_EACH = (
    done(OpKind.PUT, b"r", 0, 1, input=b"1"),
    done(OpKind.GET, b"r", 2, 3, output=b"1"),
    done(OpKind.INCREMENT, b"c", 0, 1, input=b"2"),
    done(OpKind.GET, b"c", 2, 3, output=b"2"),
    done(OpKind.APPEND, b"l", 0, 1, input=b"x"),
    done(OpKind.GET, b"l", 2, 3, output=b"x"),
    done(OpKind.ADD, b"s", 0, 1, input=b"x"),
    done(OpKind.MEMBERS, b"s", 2, 3, outputs=(b"x",)),
    done(OpKind.TRANSFER, b"b", 0, 1),
    done(OpKind.BALANCES, b"b", 2, 3, outputs=(b"4", b"6")),
)


def test_the_operations_on_a_key_determine_which_guarantee_is_checked() -> None:
    judgement = judge(History(list(ONE_OF_EACH)))
    assert judgement.verdict is Verdict.FINE
    kept = (
        Guarantee.REGISTERS,
        Guarantee.COUNTERS,
        Guarantee.LISTS,
        Guarantee.SETS,
        Guarantee.BANKS,
    )
    assert verdicts(judgement) == dict.fromkeys(kept, Verdict.FINE)
    assert {each.operations for each in judgement.guarantees} == {2}
    assert judgement.operations == 10


@pytest.mark.parametrize(
    ("place", "change", "promise"),
    [
        (1, {"output": b"0"}, Guarantee.REGISTERS),
        (3, {"output": b"1"}, Guarantee.COUNTERS),
        (5, {"output": b""}, Guarantee.LISTS),
        (7, {"outputs": ()}, Guarantee.SETS),
        (9, {"outputs": (b"4", b"5")}, Guarantee.BANKS),
    ],
)
def test_one_wrong_result_violates_only_its_own_guarantee(
    place: int, change: dict[str, object], promise: Guarantee
) -> None:
    operations = list(ONE_OF_EACH)
    operations[place] = replace(operations[place], **change)  # type: ignore[arg-type]
    judgement = judge(History(operations), bank_total=10)
    assert judgement.verdict is Verdict.VIOLATION
    assert [p for p, ruling in verdicts(judgement).items() if ruling is not Verdict.FINE] == [
        promise
    ]
    (finding,) = judgement.findings
    assert finding.key == operations[place].key
    assert any(each is operations[place] for each in finding.operations)
    assert judgement.counterexample == finding


def test_a_scan_is_checked_against_the_keys_that_it_reads() -> None:
    def scan(*outputs: bytes) -> Judgement:
        read = done(OpKind.SCAN, b"", 4, 5, outputs=outputs)
        return judge(History([*ONE_OF_EACH, read]))

    assert scan(b"c=2", b"l=x", b"r=1").verdict is Verdict.FINE
    stale = scan(b"c=2", b"l=x", b"r=0")
    assert verdicts(stale)[Guarantee.REGISTERS] is Verdict.VIOLATION
    assert verdicts(scan(b"c=2", b"r=1"))[Guarantee.LISTS] is Verdict.VIOLATION
    assert verdicts(scan(b"c=1", b"l=x", b"r=1"))[Guarantee.COUNTERS] is Verdict.VIOLATION
    assert verdicts(scan(b"c=2", b"l=x", b"r=1", b"u=1"))[Guarantee.REGISTERS] is Verdict.VIOLATION
    twice = scan(b"c=2", b"l=x", b"r=1", b"r=1")
    assert verdicts(twice)[Guarantee.SCANS] is Verdict.VIOLATION


def test_a_key_with_mixed_data_types_is_undecided() -> None:
    mixed = done(OpKind.PUT, b"c", 4, 5, input=b"0")
    judgement = judge(History([*ONE_OF_EACH, mixed]))
    assert judgement.verdict is Verdict.UNDECIDED
    (undecided,) = judgement.undecided
    assert "get, increment, put" in undecided.text()


def test_a_history_without_operations_is_undecided() -> None:
    judgement = judge(History())
    assert judgement.verdict is Verdict.UNDECIDED
    assert "no operation" in judgement.undecided[0].text()


def test_everything_is_undecided_without_a_time_budget() -> None:
    judgement = judge(History(list(ONE_OF_EACH)), SearchLimits(should_stop=lambda: True))
    assert judgement.verdict is Verdict.UNDECIDED
    assert set(verdicts(judgement).values()) == {Verdict.UNDECIDED}
    assert judgement.undecided_objects == 5


def test_judging_one_large_object_stops_when_time_runs_out() -> None:
    calls = [0]

    def is_over() -> bool:
        calls[0] += 1
        return calls[0] > 2

    reads = [done(OpKind.MEMBERS, b"s", at, at, outputs=()) for at in range(10_000)]
    scans = [done(OpKind.SCAN, b"s", at, at, outputs=()) for at in range(10_000)]
    for operations in (reads, scans):
        calls[0] = 0
        judgement = judge(History(operations), SearchLimits(should_stop=is_over))
        assert judgement.verdict is Verdict.UNDECIDED
        assert "no time left" in judgement.undecided[0].reason


def test_a_violation_already_found_stands_when_time_runs_out() -> None:
    calls = [0]

    def is_over() -> bool:
        calls[0] += 1
        return calls[0] > 3

    bad = [
        done(OpKind.PUT, b"a", 0, 1, input=b"1"),
        done(OpKind.GET, b"a", 2, 3),
        *ONE_OF_EACH,
    ]
    judgement = judge(History(bad), SearchLimits(should_stop=is_over))
    assert judgement.verdict is Verdict.VIOLATION
    assert judgement.undecided_objects
    assert judgement.findings[0].key == b"a"


def test_a_search_that_is_too_large_is_undecided() -> None:
    rows = [("a", "b"), ("b", "c"), ("c", "a")] * 6
    calls = [done(OpKind.PUT, b"k", 0, 1, input=b"a")]
    for expected, value in rows:
        calls.append(
            done(
                *(OpKind.CAS, b"k", 0, 99),
                expected=expected.encode(),
                input=value.encode(),
                applied=True,
            )
        )
    calls.append(done(OpKind.CAS, b"k", 0, 99, expected=b"a", input=b"c", applied=True))
    judgement = judge(History(calls), SearchLimits(positions_max=5))
    assert judgement.verdict is Verdict.UNDECIDED
    assert "positions" in judgement.undecided[0].reason


def test_sessions_are_judged_where_there_are_receipts() -> None:
    operations = [
        replace(each, partition=0, receipt=RecordedReceipt(revision))
        for each, revision in zip(ONE_OF_EACH[:2], (5, 4), strict=True)
    ]
    judgement = judge(History(operations))
    assert verdicts(judgement) == {
        Guarantee.REGISTERS: Verdict.FINE,
        Guarantee.SESSIONS: Verdict.VIOLATION,
    }
    assert judgement.findings[0].guarantee == "read your writes"


def test_the_total_of_a_bank_is_given_or_inferred_from_the_most_common_sum() -> None:
    reads = [
        done(OpKind.BALANCES, b"b", at, at + 1, outputs=(b"4", b"%d" % other))
        for at, other in ((0, 5), (2, 6), (4, 6))
    ]
    judgement = judge(History(reads))
    assert judgement.violations == 1
    assert judgement.findings[0].operations == (reads[0],)
    assert judgement.notes == ('the total of bank "b" is taken to be 10, as 2 of 3 reads say',)
    told = judge(History(reads), bank_total=9)
    assert (told.violations, told.notes) == (2, ())


def test_the_first_findings_cover_each_key_once() -> None:
    operations = [done(OpKind.APPEND, b"l", 0, 1, input=b"x"), done(OpKind.GET, b"l", 2, 3)]
    for at in range(10):
        operations.append(done(OpKind.BALANCES, b"a", at, at, outputs=(b"1",)))
        operations.append(done(OpKind.BALANCES, b"b", at, at, outputs=(b"1",)))
    judgement = judge(History(operations), bank_total=0)
    assert judgement.violations == 21
    assert [each.key for each in judgement.findings[:5]] == [b"l", b"a", b"b", b"a", b"b"]


def test_a_history_with_invalid_input_is_rejected() -> None:
    with pytest.raises(ConfigurationError, match="not a decimal number"):
        judge(History([done(OpKind.INCREMENT, b"c", 0, 1, input=b"x")]))


def test_only_the_smallest_violating_registers_get_a_counterexample() -> None:
    operations = []
    for size in range(8, 2, -1):
        key = b"k%d" % size
        operations += [
            done(OpKind.PUT, key, 10 * at, 10 * at + 1, input=b"%d" % at) for at in range(size)
        ]
        operations.append(done(OpKind.GET, key, 990, 999))
    judgement = judge(History(operations))
    assert judgement.violations == 6
    explained = [each.key for each in judgement.findings if each.operations]
    assert explained == [b"k3", b"k4", b"k5"]


@pytest.mark.parametrize("plant", PLANTS)
def test_planted_violations_of_registers_are_found_and_shown(plant: str) -> None:
    for seed in range(3):
        random = Random(seed)
        shape = RegisterHistoryConfig(
            keys=random.choice([1, 5, 20]), clients=random.choice([5, 20])
        )
        judgement = judge(bad_history(random, shape, PLANTS[plant]))
        assert judgement.verdict is Verdict.VIOLATION
        assert judgement.counterexample is not None
        assert len(judgement.counterexample.operations) <= 8


def test_unrelated_deletes_and_cas_do_not_enlarge_a_counterexample() -> None:
    shape = RegisterHistoryConfig(
        operations=400,
        clients=3,
        kinds=(OpKind.GET, OpKind.PUT, OpKind.DELETE, OpKind.CAS, OpKind.CAS),
    )
    for seed in range(10):
        history = bad_history(Random(seed), shape, PLANTS["resurrected delete"])
        shown = judge(history).counterexample
        assert shown is not None
        assert len(shown.operations) <= 5
        assert all(any(each is one for one in history.operations) for each in shown.operations)


@pytest.mark.parametrize(
    ("kind", "plant"), [(kind, plant) for kind, (_, plants) in OBJECTS.items() for plant in plants]
)
def test_planted_violations_of_other_objects_are_found(kind: str, plant: str) -> None:
    make, plants = OBJECTS[kind]
    for seed in range(6):
        random = Random(seed)
        history = make(random, ObjectHistoryConfig(operations=600, keys=random.choice([1, 5])))
        plants[plant](random, history)
        judgement = judge(history)
        assert verdicts(judgement) == {Guarantee(kind): Verdict.VIOLATION}


@pytest.mark.parametrize("kind", OBJECTS)
def test_valid_counters_lists_and_sets_cause_no_false_positives(kind: str) -> None:
    make, _plants = OBJECTS[kind]
    for seed in range(8):
        random = Random(seed)
        shape = ObjectHistoryConfig(
            operations=600,
            keys=random.choice([1, 5]),
            clients=random.choice([3, 20]),
            unknown=random.choice([0.0, 0.15]),
        )
        judgement = judge(make(random, shape))
        assert judgement.verdict is Verdict.FINE, judgement.findings[0].text()


def test_judging_a_large_history_reports_progress() -> None:
    told: list[tuple[int, int]] = []
    history = good_history(
        Random(1), RegisterHistoryConfig(operations=20_000, keys=200, clients=32)
    )
    judgement = judge(history, progress=lambda operations, keys: told.append((operations, keys)))
    assert judgement.verdict is Verdict.FINE
    assert told[0] == (0, 0)
    assert told[-1][1] == 199
    assert told == sorted(told)
