"""Truncated histories: complete lines are read, and only certain violations are reported."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.judge.history import History, as_of_horizon, horizon_ns
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from tests.proof.judge.histories import PLANTS, RegisterHistoryConfig, bad_history, good_history
from tests.proof.judge.objects import OBJECTS, ObjectHistoryConfig


def in_recorded_order(history: History) -> History:
    """Returns `history` in the order in which a recorder writes it: by end time."""
    ends = [
        (each.returned_ns if each.returned_ns is not None else each.invoked_ns, number, each)
        for number, each in enumerate(history.operations)
    ]
    return History([each for _end, _number, each in sorted(ends, key=lambda end: end[:2])])


def file_of(path: Path, history: History, cut: int = 0) -> Path:
    """Writes `history` to `path` without its last `cut` bytes."""
    history.write(path)
    content = path.read_bytes()
    path.write_bytes(content[: len(content) - cut])
    return path


def get(client: int, begin: int, end: int, found: bytes | None, key: bytes = b"k") -> Operation:
    return Operation(client, OpKind.GET, key, begin, OpOutcome.OK, end, output=found)


def put(client: int, begin: int, end: int | None, value: bytes, key: bytes = b"k") -> Operation:
    ending = OpOutcome.UNKNOWN if end is None else OpOutcome.OK
    return Operation(client, OpKind.PUT, key, begin, ending, end, input=value)


def truncated(*operations: Operation) -> History:
    return History(list(operations), truncation_reason="it is")


# Reading


def test_a_torn_last_line_is_dropped_and_reported(tmp_path: Path) -> None:
    history = History([put(1, 0, 1, b"a"), get(2, 2, 3, "ä".encode())])
    path = tmp_path / "history.jsonl"
    for cut in range(2, len(list(history.lines())[1].encode()) + 1):
        found = History.read(file_of(path, history, cut))
        assert found.operations == history.operations[:1]
        assert found.truncation_reason == "its last line, 2, is torn, and was left out"


@pytest.mark.parametrize("cut", [0, 1])
def test_a_last_line_that_lacks_only_its_newline_is_complete(tmp_path: Path, cut: int) -> None:
    history = History([put(1, 0, 1, b"a"), get(2, 2, 3, b"a")])
    assert History.read(file_of(tmp_path / "history.jsonl", history, cut)) == history


def test_a_torn_line_elsewhere_is_an_error_that_names_the_line(tmp_path: Path) -> None:
    lines = list(History([put(1, 0, 1, b"a"), get(2, 2, 3, b"a")]).lines())
    path = tmp_path / "history.jsonl"
    path.write_text(f"{lines[0][:40]}\n{lines[1]}\n")
    with pytest.raises(ConfigurationError, match="line 1: not JSON"):
        History.read(path)
    path.write_text(f"{lines[0]}\n{lines[1][:40]}\n")
    with pytest.raises(ConfigurationError, match="line 2: not JSON"):
        History.read(path)


def test_a_last_line_of_valid_json_that_is_not_an_operation_is_an_error(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text('{"client": 1}')
    with pytest.raises(ConfigurationError, match="line 1: field op is missing"):
        History.read(path)


# Judging


def test_complete_lines_are_judged_and_the_truncation_is_noted(tmp_path: Path) -> None:
    history = History([put(1, 0, 1, b"a"), get(2, 2, 3, b"a"), get(1, 4, 5, b"a")])
    judgement = judge(History.read(file_of(tmp_path / "h", history, 9)))
    assert (judgement.verdict, judgement.operations) == (Verdict.FINE, 2)
    assert judgement.notes == (
        "the end of the history is missing: its last line, 3, is torn, and was left out",
    )


def test_a_read_that_a_lost_line_could_explain_is_undecided() -> None:
    judgement = judge(truncated(put(1, 0, 1, b"a"), get(2, 2, 3, b"b")))
    assert judgement.verdict is Verdict.UNDECIDED
    (undecided,) = judgement.undecided
    assert undecided.key == b"k"
    assert "conflict, but operations missing from the end of the history" in undecided.reason
    assert judge(History([put(1, 0, 1, b"a"), get(2, 2, 3, b"b")])).verdict is Verdict.VIOLATION


def test_an_anomaly_before_the_horizon_is_a_violation() -> None:
    judgement = judge(
        truncated(
            put(1, 0, 1, b"a"),
            get(2, 2, 3, b"b"),
            # Each client has one more operation after the read.
            get(1, 10, 11, b"a"),
            get(2, 10, 11, b"a"),
        )
    )
    assert judgement.verdict is Verdict.VIOLATION
    assert len(judgement.notes) == 1


def test_a_client_without_recorded_operations_makes_an_anomaly_undecided() -> None:
    operations = [
        put(1, 0, 1, b"a"),
        get(2, 2, 3, b"b"),
        get(1, 10, 11, b"a"),
        get(2, 10, 11, b"a"),
    ]
    assert judge(truncated(*operations), clients=2).verdict is Verdict.VIOLATION
    assert judge(truncated(*operations), clients=3).verdict is Verdict.UNDECIDED


def test_a_session_violation_stands_despite_truncation() -> None:
    first, second = put(1, 0, 1, b"a"), get(1, 2, 3, None)
    first.partition = second.partition = 0
    first.receipt, second.receipt = RecordedReceipt(5), RecordedReceipt(4, level="session")
    assert judge(truncated(first, second)).verdict is Verdict.VIOLATION


@pytest.mark.parametrize(
    ("kind", "wrong"),
    [
        (OpKind.INCREMENT, Operation(2, OpKind.GET, b"k", 2, OpOutcome.OK, 3, output=b"5")),
        (OpKind.APPEND, Operation(2, OpKind.GET, b"k", 2, OpOutcome.OK, 3, output=b"1;2")),
        (OpKind.ADD, Operation(2, OpKind.MEMBERS, b"k", 2, OpOutcome.OK, 3, outputs=(b"1", b"2"))),
    ],
)
def test_truncation_is_handled_alike_for_counters_lists_and_sets(
    kind: OpKind, wrong: Operation
) -> None:
    write = Operation(1, kind, b"k", 0, OpOutcome.OK, 1, input=b"1")
    assert judge(History([write, wrong])).verdict is Verdict.VIOLATION
    assert judge(truncated(write, wrong)).verdict is Verdict.UNDECIDED
    later = [get(client, 10, 11, b"", key=b"other") for client in (1, 2)]
    assert judge(truncated(write, wrong, *later)).verdict is Verdict.VIOLATION


def test_the_horizon_is_the_earliest_of_the_last_known_times_of_the_clients() -> None:
    operations = [put(1, 0, 5, b"a"), put(2, 3, 7, b"b"), get(1, 6, 9, b"b"), put(3, 8, None, b"c")]
    assert horizon_ns(operations, 0) == 7
    assert horizon_ns(operations, 3) == 7
    assert horizon_ns(operations, 4) == 0
    assert horizon_ns([], 0) == 0


@pytest.mark.parametrize(
    "operations",
    [
        [put(1, 0, 5, b"a"), put(1, 3, 7, b"b")],
        [put(1, 6, 7, b"a"), put(1, 0, 5, b"b")],
    ],
    ids=["two at once", "out of order"],
)
def test_the_horizon_is_zero_if_the_operations_of_a_client_are_not_sequential(
    operations: list[Operation],
) -> None:
    assert horizon_ns(operations, 0) == 0


def test_operations_that_return_after_the_horizon_lose_their_outcome() -> None:
    kept = put(1, 0, 5, b"a")
    unknown = put(3, 4, None, b"c")
    refused = Operation(4, OpKind.PUT, b"k", 1, OpOutcome.FAIL, 12, input=b"d")
    operations = [kept, put(2, 3, 17, b"b"), unknown, get(5, 2, 11, b"a"), refused]
    assert as_of_horizon(10, operations) == [kept, put(2, 3, None, b"b"), unknown]
    assert as_of_horizon(3, operations) == [put(1, 0, None, b"a")]


def good_registers(random: Random) -> History:
    return good_history(random, RegisterHistoryConfig(operations=60, clients=6, unknown=0.1))


def good_objects(make: Callable[[Random, ObjectHistoryConfig], History], random: Random) -> History:
    return make(random, ObjectHistoryConfig(operations=60, keys=2, clients=6, unknown=0.1))


GOOD: dict[str, Callable[[Random], History]] = {
    "registers": good_registers,
    **{name: partial(good_objects, make) for name, (make, _plants) in OBJECTS.items()},
}


@pytest.mark.parametrize("kind", GOOD)
def test_declared_truncation_never_turns_a_valid_history_into_a_violation(kind: str) -> None:
    careless = 0
    for seed in range(15):
        history = in_recorded_order(GOOD[kind](Random(seed)))
        clients = len({each.client for each in history.operations})
        for end in range(len(history.operations)):
            cut = history.operations[:end]
            careless += judge(History(cut)).verdict is Verdict.VIOLATION
            careful = judge(History(cut, truncation_reason="it is"), clients=clients)
            assert careful.verdict is not Verdict.VIOLATION
    assert careless > 0


@pytest.mark.parametrize("name", PLANTS)
def test_a_violation_stands_if_every_client_has_a_later_operation(name: str) -> None:
    history = in_recorded_order(
        bad_history(Random(7), RegisterHistoryConfig(operations=80), PLANTS[name])
    )
    assert judge(history).verdict is Verdict.VIOLATION
    last_ns = max(each.returned_ns or each.invoked_ns for each in history.operations)
    for client in sorted({each.client for each in history.operations}):
        begin_ns = last_ns + 1 + client
        history.add(put(client, begin_ns, begin_ns + 1, b"later", key=b"another"))
    history.truncation_reason = "it is"
    assert judge(history).verdict is Verdict.VIOLATION
