"""The linearizability checker for registers."""

from dataclasses import replace
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from kvstore.proof.judge.registers.counterexample import find_counterexample
from kvstore.proof.judge.registers.decide import (
    SearchLimits,
    check_linearizable,
    is_decided_by_zones,
    is_refuted_by_zones,
)
from kvstore.proof.judge.registers.register import make_steps
from kvstore.proof.judge.registers.search import LinearizationSearch, RegisterVerdict
from tests.proof.judge.brute_force import is_linearizable, is_valid_order
from tests.proof.judge.histories import PLANTS, RegisterHistoryConfig, bad_history, good_history

KEY = b"k"
NO_LIMIT = SearchLimits(positions_max=1 << 40)


def operations(*rows: str) -> list[Operation]:
    """From rows such as `0-5 put a`, `3-9 get a`, `4-? cas a b`, `2-3 cas a b no`; `-`: absent."""
    found = []
    for client, row in enumerate(rows):
        times, op, *words = row.split()
        invoked, returned = times.split("-")
        kind = OpKind(op)
        ok = returned != "?"
        values = [None if word == "-" else word.encode() for word in words]
        operation = Operation(
            client,
            kind,
            KEY,
            int(invoked),
            OpOutcome.OK if ok else OpOutcome.UNKNOWN,
            int(returned) if ok else None,
            input=values[-1] if kind is OpKind.PUT else b"" if kind is OpKind.CAS else None,
            applied=False if ok and kind is OpKind.CAS else None,
        )
        if kind is OpKind.GET and ok:
            operation.output = values[0]
        elif kind is OpKind.CAS:
            operation.expected, operation.input = values[:2]
            operation.applied = words[2:] != ["no"] if ok else None
        elif kind is OpKind.DELETE and words:
            operation.applied = words == ["found"]
        found.append(operation)
    return found


GOOD = {
    "nothing": [],
    "a read of what was never written": ["0-1 get -"],
    "a read after a write": ["0-1 put a", "2-3 get a"],
    "concurrent writes in either order": ["0-9 put a", "0-9 put b", "10-11 get a"],
    "a read during a write sees the old value": ["0-1 put a", "2-9 put b", "3-4 get a"],
    "a read during a write sees the new value": ["0-1 put a", "2-9 put b", "3-4 get b"],
    "equal moments order neither before the other": ["0-5 put a", "5-9 put b", "10-11 get a"],
    "an unknown write that took effect late": ["0-? put a", "5-6 get -", "8-9 get a"],
    "an unknown write that never did": ["0-? put a", "5-6 get -"],
    "a delete": ["0-1 put a", "2-3 delete found", "4-5 get -", "6-7 delete none"],
    "a cas": ["0-1 put a", "2-3 cas a b", "4-5 get b", "6-7 cas a c no"],
    "a cas from nothing, and to nothing": ["0-1 cas - a", "2-3 get a", "4-5 cas a -", "6-7 get -"],
    "an unknown cas that took effect": ["0-1 put a", "2-? cas a b", "3-4 get b"],
    "a value that comes back": ["0-1 put a", "2-3 put b", "4-5 get b", "6-7 put a", "8-9 get a"],
    "a refused cas thanks to an unknown write": ["0-1 put a", "2-? put b", "3-4 cas a c no"],
    "a cas to the same value": ["0-1 put a", "2-3 cas a a", "4-5 get a"],
}

BAD = {
    "a read of what nobody wrote": ["0-1 get a"],
    "a stale read": ["0-1 put a", "2-3 put b", "4-5 get a"],
    "a lost write": ["0-1 put a", "2-3 get -"],
    "a read before its write": ["0-1 get a", "2-3 put a"],
    "two reads that see concurrent writes in both orders": [
        *("0-9 put a", "0-9 put b", "10-11 get a", "12-13 get b"),
    ],
    "a new value and then the old one": ["0-1 put a", "2-9 put b", "3-4 get b", "5-6 get a"],
    "an unknown write that took effect twice": [
        *("0-? put a", "1-2 get a", "3-4 put b", "5-6 get b", "7-8 get a"),
    ],
    "a deleted value that comes back": ["0-1 put a", "2-3 delete", "4-5 get a"],
    "a delete that found a key that was not there": ["0-1 delete found"],
    "a delete that did not find the key": ["0-1 put a", "2-3 delete none"],
    "two cas from one value": ["0-1 put a", "2-9 cas a b", "2-9 cas a c"],
    "a cas refused for no reason": ["0-1 put a", "2-3 cas a b no"],
    "a cas that wrote although another value stood there": ["0-1 put a", "2-3 cas b c"],
    "a write between two reads of one value": ["0-1 put a", "2-3 get a", "4-5 put b", "6-7 get a"],
    "an unknown cas that took effect from a value that was gone": [
        *("0-1 put a", "2-3 put b", "4-? cas a c", "5-6 get c"),
    ],
}


@pytest.mark.parametrize("name", GOOD)
def test_valid_histories_are_linearizable(name: str) -> None:
    asked = operations(*GOOD[name])
    assert is_linearizable(asked)
    assert check_linearizable(asked, NO_LIMIT).verdict is RegisterVerdict.LINEARIZABLE
    assert (
        LinearizationSearch(make_steps(asked)).run(1 << 40).verdict is RegisterVerdict.LINEARIZABLE
    )


@pytest.mark.parametrize("name", BAD)
def test_invalid_histories_are_violations(name: str) -> None:
    asked = operations(*BAD[name])
    assert not is_linearizable(asked)
    assert check_linearizable(asked, NO_LIMIT).verdict is RegisterVerdict.VIOLATION
    assert LinearizationSearch(make_steps(asked)).run(1 << 40).verdict is RegisterVerdict.VIOLATION


@st.composite
def small_histories(
    draw: st.DrawFn, *, kinds: tuple[OpKind, ...] = tuple(OpKind)[:4]
) -> list[Operation]:
    """Draws up to six operations on one key, valid or not, with few distinct values and times."""
    values = st.sampled_from([None, b"a", b"b", b"c"])
    found = []
    for client in range(draw(st.integers(0, 6))):
        kind = draw(st.sampled_from(kinds))
        invoked_ns = draw(st.integers(0, 12))
        ending = draw(
            st.sampled_from([OpOutcome.OK] * 5 + [OpOutcome.UNKNOWN] * 2 + [OpOutcome.FAIL])
        )
        returned_ns = None if ending is OpOutcome.UNKNOWN else invoked_ns + draw(st.integers(0, 6))
        ok = ending is OpOutcome.OK
        applied: bool | None = None
        if ok and kind is OpKind.CAS:
            applied = draw(st.booleans())
        elif ok and kind is OpKind.DELETE:
            applied = draw(st.sampled_from([None, True, False]))
        found.append(
            Operation(
                client,
                kind,
                KEY,
                invoked_ns,
                ending,
                returned_ns,
                input=draw(values.filter(lambda v: v is not None))
                if kind is OpKind.PUT
                else draw(values)
                if kind is OpKind.CAS
                else None,
                expected=draw(values) if kind is OpKind.CAS else None,
                output=draw(values) if ok and kind is OpKind.GET else None,
                applied=applied,
            )
        )
    return found


@settings(max_examples=100)
@given(small_histories())
def test_the_verdict_agrees_with_brute_force(asked: list[Operation]) -> None:
    expected = RegisterVerdict.LINEARIZABLE if is_linearizable(asked) else RegisterVerdict.VIOLATION
    assert check_linearizable(asked, NO_LIMIT).verdict is expected


@settings(max_examples=100)
@given(small_histories(kinds=(OpKind.GET, OpKind.PUT)))
def test_the_verdict_on_only_gets_and_puts_agrees_with_brute_force(asked: list[Operation]) -> None:
    expected = RegisterVerdict.LINEARIZABLE if is_linearizable(asked) else RegisterVerdict.VIOLATION
    assert check_linearizable(asked, NO_LIMIT).verdict is expected
    assert LinearizationSearch(make_steps(asked)).run(1 << 40).verdict is expected


@settings(max_examples=100)
@given(small_histories())
def test_the_search_alone_agrees_with_brute_force(asked: list[Operation]) -> None:
    found = LinearizationSearch(make_steps(asked)).run(1 << 40).verdict
    assert (found is RegisterVerdict.LINEARIZABLE) == is_linearizable(asked)


@settings(max_examples=100)
@given(small_histories())
def test_the_linearization_found_is_valid_and_complete(asked: list[Operation]) -> None:
    if is_linearizable(asked):
        order = LinearizationSearch(make_steps(asked)).run(NO_LIMIT.positions_max).order
        assert is_valid_order(order)
        certain = [each for each in asked if each.is_ok]
        assert [each for each in certain if not any(each is one for one in order)] == []


def known_at(operation: Operation, at_ns: int) -> Operation:
    """`operation` as far as its client knew it at that time."""
    if operation.returned_ns is None or operation.returned_ns <= at_ns:
        return operation
    return replace(
        operation, outcome=OpOutcome.UNKNOWN, returned_ns=None, output=None, applied=None
    )


@settings(max_examples=100)
@given(small_histories())
def test_a_counterexample_is_a_violation_by_itself_and_ends_at_the_first_bad_result(
    asked: list[Operation],
) -> None:
    if not is_linearizable(asked):
        shown, until_ns = find_counterexample(asked)
        assert not is_linearizable([known_at(each, until_ns) for each in shown])
        begun = [each for each in asked if each.invoked_ns < until_ns]
        assert is_linearizable([known_at(each, until_ns - 1) for each in begun])


def test_a_counterexample_has_only_a_few_operations() -> None:
    history = bad_history(Random(1), RegisterHistoryConfig(keys=5), PLANTS["stale read"])
    (finding,) = judge(history).findings
    assert 1 < len(finding.operations) <= 4


def test_a_counterexample_is_formatted_as_a_table() -> None:
    asked = operations(*BAD["a stale read"], "6-7 put c", "0-? put d", "8-9 get c")
    shown = [replace(e, invoked_ns=e.invoked_ns * 1000) for e in asked if e.returned_ns is None]
    shown += [
        replace(e, invoked_ns=e.invoked_ns * 1000, returned_ns=e.returned_ns * 1000)
        for e in asked
        if e.returned_ns is not None
    ]
    (finding,) = judge(History(shown)).findings
    assert finding.text().splitlines() == [
        'register "k": no order explains the answers to these of 6 operations',
        "client  operation     answer  invoked   returned",
        '0       put "k": "a"  ok      0.000 ms  0.001 ms',
        '1       put "k": "b"  ok      0.002 ms  0.003 ms',
        '2       get "k"       "a"     0.004 ms  0.005 ms',
    ]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("plant", PLANTS)
def test_planted_violations_are_found(plant: str, seed: int) -> None:
    random = Random(seed)
    shape = RegisterHistoryConfig(keys=random.choice([1, 5, 20]), clients=random.choice([5, 20]))
    history = bad_history(random, shape, PLANTS[plant])
    assert judge(history).verdict is Verdict.VIOLATION


@pytest.mark.parametrize("unique_values", [True, False])
@pytest.mark.parametrize("seed", range(10))
def test_an_atomic_register_causes_no_false_positives(seed: int, unique_values: bool) -> None:
    random = Random(seed)
    shape = RegisterHistoryConfig(
        keys=random.choice([1, 5, 20]),
        clients=random.choice([5, 10]),
        unique_values=unique_values,
        unknown=random.choice([0.0, 0.02, 0.1]),
    )
    assert judge(good_history(random, shape)).verdict is Verdict.FINE


@pytest.mark.parametrize("seed", range(20))
def test_the_zone_check_and_the_search_agree_where_zones_decide(seed: int) -> None:
    random = Random(seed)
    shape = RegisterHistoryConfig(operations=300, clients=8, kinds=(OpKind.GET, OpKind.PUT))
    plant = random.choice([plant for name, plant in PLANTS.items() if "delete" not in name])
    for history in (good_history(random, shape), bad_history(random, shape, plant)):
        steps = make_steps(history.operations)
        assert is_decided_by_zones(steps)
        found = LinearizationSearch(steps).run(1 << 40).verdict
        assert is_refuted_by_zones(steps) == (found is RegisterVerdict.VIOLATION)


def test_many_writes_of_unknown_outcome_do_not_blow_up_the_search() -> None:
    shape = RegisterHistoryConfig(
        unknown=0.5, kinds=(OpKind.GET, OpKind.PUT, OpKind.PUT, OpKind.DELETE)
    )
    judgement = judge(good_history(Random(3), shape), SearchLimits(positions_max=20_000))
    assert judgement.verdict is Verdict.FINE


def test_reaching_the_search_limit_makes_the_verdict_undecided() -> None:
    asked = operations(
        "0-1 put a", *["0-99 cas a b", "0-99 cas b c", "0-99 cas c a"] * 6, "0-99 cas a c"
    )
    few = judge(History(asked), SearchLimits(positions_max=5))
    assert few.verdict is Verdict.UNDECIDED
    assert "the search gave up after" in few.undecided[0].text()
    assert judge(History(asked)).verdict is not Verdict.UNDECIDED


def test_a_stop_request_makes_the_verdict_undecided() -> None:
    judgement = judge(History(operations("0-1 put a")), SearchLimits(should_stop=lambda: True))
    assert judgement.verdict is Verdict.UNDECIDED


def test_stale_reads_are_not_judged() -> None:
    asked = operations(*BAD["a stale read"])
    asked[-1].receipt = RecordedReceipt(1, level="stale")
    assert judge(History(asked)).verdict is Verdict.FINE
    asked[-1].receipt = RecordedReceipt(1, level="linearizable")
    assert judge(History(asked)).verdict is Verdict.VIOLATION


def test_keys_are_judged_independently() -> None:
    asked = operations("0-1 put a", "2-3 get a")
    other = [replace(each, key=b"other") for each in asked]
    assert judge(History(asked + other)).verdict is Verdict.FINE
    assert [finding.key for finding in judge(History(asked + other[1:])).findings] == [b"other"]
