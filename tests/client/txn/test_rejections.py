"""Which partition decides, which rejections are final, and which reads explain the others."""

import pytest

from kvstore import ConditionFailed, Fenced, NotANumber, Record, TransactionConflict
from kvstore.client.txn.commit.parts import TxnPart
from kvstore.client.txn.rejections import explain_rejection, is_permanent, let_conditions_decide
from kvstore.codec.limits import Limits
from kvstore.errors import condition_failed
from kvstore.operations.operation import Delete, Get, Increment, Put
from kvstore.operations.transaction import encode_operation

KEY = b"app/key"


def part_of(*operations) -> TxnPart:
    part = TxnPart()
    for each in operations:
        part.add(*encode_operation(b"", each, None, Limits()))
    return part


def record(value: bytes, revision: int) -> Record:
    return Record(value, 1, 1, revision, 0)


PLAIN, CONDITIONAL = Put(KEY, b"new"), Put(KEY, b"new", if_absent=True)


@pytest.mark.parametrize(
    ("writes", "chosen", "primaries"),
    [
        ([PLAIN, Increment(KEY), PLAIN], None, []),
        ([PLAIN, CONDITIONAL, PLAIN], None, [1]),
        ([CONDITIONAL, Delete(KEY, if_value=b"old"), PLAIN], None, [1]),
        ([PLAIN, CONDITIONAL, PLAIN], 0, [0]),
    ],
)
def test_the_last_partition_with_a_condition_decides_unless_one_is_chosen(
    writes, chosen, primaries
):
    parts = {partition: part_of(write) for partition, write in enumerate(writes)}
    if chosen is not None:
        parts[chosen].comes_last = True
    let_conditions_decide(parts)
    assert [each for each in parts if parts[each].comes_last] == primaries


@pytest.mark.parametrize(
    ("writes", "expected"),
    [
        ([Put(KEY, b"", if_revision=1)], True),
        ([Put(b"other", b"", if_revision=9), Delete(KEY, if_revision=4)], True),
        ([Put(KEY, b"", if_revision=5)], False),
        ([Put(KEY, b"", if_revision=6)], False),
        ([Put(KEY, b"", if_revision=0)], False),
        ([Put(KEY, b"", if_value=b"old")], False),
        ([CONDITIONAL], False),
        ([Put(KEY, b"", if_revision=4), CONDITIONAL], False),
    ],
)
def test_only_a_condition_on_an_earlier_revision_fails_for_ever(writes, expected):
    assert is_permanent(condition_failed(KEY, 5), part_of(*writes), KEY) == expected


def test_an_outdated_fence_fails_for_ever_but_a_bad_number_does_not():
    assert is_permanent(Fenced("outdated"), part_of(PLAIN, PLAIN), KEY)
    assert not is_permanent(NotANumber("text"), part_of(Increment(KEY)), KEY)


STATES = {
    "absent": None,
    "found": record(b"text", 5),
    "same value": record(b"text", 6),
    "other value": record(b"other", 7),
    "wanted": record(b"1", 8),
}
PRESENT = ["found", "same value", "other value", "wanted"]


@pytest.mark.parametrize(
    ("writes", "state", "error", "explained"),
    [
        ([CONDITIONAL], "found", ConditionFailed, PRESENT),
        ([Put(KEY, b"", if_revision=0)], "found", ConditionFailed, PRESENT),
        ([Get(KEY), Put(b"other", b""), CONDITIONAL], "found", ConditionFailed, PRESENT),
        ([Put(KEY, b"", if_revision=8)], "found", ConditionFailed, PRESENT[:3]),
        ([Put(KEY, b"", if_value=b"1")], "found", ConditionFailed, PRESENT[:3]),
        ([Put(KEY, b"", if_revision=8)], "absent", ConditionFailed, ["absent"]),
        ([Put(KEY, b"", if_value=b"1")], "absent", ConditionFailed, ["absent"]),
        ([PLAIN, CONDITIONAL], "absent", ConditionFailed, ["absent"]),
        ([PLAIN, Put(KEY, b"", if_revision=5)], "found", ConditionFailed, ["found"]),
        ([Increment(KEY)], "found", NotANumber, ["found"]),
    ],
)
def test_the_comparisons_of_a_rejection_hold_only_where_the_write_fails(
    writes, state, error, explained
):
    comparisons, problem = explain_rejection(part_of(*writes), KEY, STATES[state], b"app/")
    holding = [name for name, at in STATES.items() if all(c.holds_for(at) for c in comparisons)]
    assert holding == explained
    assert {each.key for each in comparisons} == {KEY}
    assert (type(problem), "'key'" in str(problem)) == (error, True)
    if error is ConditionFailed:
        assert problem.revision == (5 if state == "found" else 0)


@pytest.mark.parametrize(
    ("writes", "state"),
    [
        ([CONDITIONAL], "absent"),
        ([Delete(KEY), CONDITIONAL], "found"),
        ([Delete(KEY), CONDITIONAL], "absent"),
        ([Put(KEY, b"", if_revision=8)], "wanted"),
        ([Put(KEY, b"", if_value=b"1")], "wanted"),
        ([Increment(KEY)], "wanted"),
    ],
)
def test_a_write_that_no_longer_fails_is_a_conflict(writes, state):
    with pytest.raises(TransactionConflict, match="'key'"):
        explain_rejection(part_of(*writes), KEY, STATES[state], b"app/")
