"""The judge's checks of sets."""

from random import Random

import pytest

from kvstore.proof.judge.history import History
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from kvstore.proof.judge.sets import judge_set


def operations(*rows: str) -> History:
    """Parses rows such as `0-1 add a`, `2-? remove a`, `2-3! add a` (failed), `4-5 members a`."""
    history = History()
    for client, row in enumerate(rows):
        times, op, *elements = row.split()
        invoked, returned = times.split("-")
        failed = returned.endswith("!")
        ending = (
            OpOutcome.UNKNOWN if returned == "?" else OpOutcome.FAIL if failed else OpOutcome.OK
        )
        end_ns = None if returned == "?" else int(returned.rstrip("!"))
        values = tuple([element.encode() for element in elements])
        is_read = op == "members"
        operation = Operation(
            *(client, OpKind(op), b"s", int(invoked), ending, end_ns),
            input=None if is_read else values[0],
            outputs=values if is_read else None,
        )
        history.add(operation)
    return history


@pytest.mark.parametrize(
    "rows",
    [
        ("0-1 members",),
        ("0-1 add a", "2-3 members a"),
        ("0-9 add a", "2-3 members", "4-5 members a"),
        ("0-? add a", "2-3 members", "4-5 members a"),
        ("0-1 add a", "2-3 remove a", "4-5 members"),
        ("0-1 add a", "2-? remove a", "4-5 members a", "6-7 members"),
        ("0-1 add a", "2-9 remove a", "4-5 members"),
        ("0-1 add a", "2-3! remove a", "4-5 members a"),
        ("0-1 add a", "2-3 remove a", "2-? add a", "4-5 members a"),
        ("0-1 add a", "2-3 remove a", "4-5 add a", "6-7 members a"),
        ("0-1 add a", "1-2 members", "3-4 members a"),
    ],
)
def test_valid_set_histories_pass(rows: tuple[str, ...]) -> None:
    assert judge_set(operations(*rows).operations) == []


@pytest.mark.parametrize(
    ("rows", "detail"),
    [
        (("0-1 add a", "2-3 members"), '"a" is lost'),
        (("0-1 add a", "2-3 remove b", "4-5 members"), '"a" is lost'),
        (("0-1 remove a", "2-3 add a", "4-5 members"), '"a" is lost'),
        (("0-1 add a", "2-3! remove a", "4-5 members"), '"a" is lost'),
        (("0-1 add a", "2-3 members", "4-5 remove a"), '"a" is lost'),
        (("0-1 add a", "2-3 remove a", "4-5 members a"), '"a" is resurrected'),
        (("0-? add a", "0-1 add a", "2-3 remove a", "4-5 members a"), ""),
        (("0-? add a", "2-3 members a", "4-5 members"), '"a" is lost'),
        (("0-9 add a", "2-3 members a", "4-5 members"), '"a" is lost'),
        (("0-1 add a", "2-? remove a", "4-5 members", "6-7 members a"), '"a" is resurrected'),
        (("0-? add a", "2-3 members a", "4-5 remove a", "6-7 members a"), '"a" is resurrected'),
        (("0-1 members a",), '"a" is made up'),
        (("0-1 members a", "2-3 add a"), '"a" is made up'),
        (("0-1! add a", "2-3 members a"), '"a" is made up'),
        (("0-1 add a", "2-3 members a a"), '"a" is duplicated'),
    ],
)
def test_lost_resurrected_made_up_and_duplicated_elements_are_found(
    rows: tuple[str, ...], detail: str
) -> None:
    findings = judge_set(operations(*rows).operations)
    if not detail:  # an add of unknown outcome may take effect after the remove
        assert findings == []
        return
    (finding,) = findings
    assert detail in finding.text()


def test_session_reads_are_not_judged() -> None:
    history = operations("0-1 add a", "2-3 members")
    history.operations[1].receipt = RecordedReceipt(0, level="session")
    assert judge_set(history.operations) == []


def test_a_lost_element_is_reported_once() -> None:
    (finding,) = judge_set(operations("0-1 add a", "2-3 members", "4-5 members").operations)
    assert finding.operations[-1].invoked_ns == 2


@pytest.mark.timeout(30)
def test_judging_many_adds_and_removes_takes_linear_time() -> None:
    rows = []
    for number in range(10_000):
        at = 10 * number
        rows += [f"{at}-{at + 1} add {number}", f"{at + 2}-{at + 3} members {number}"]
        rows += [f"{at + 4}-{at + 5} remove {number}"]
    assert judge_set(operations(*rows).operations) == []


@pytest.mark.parametrize("seed", range(5))
def test_an_atomic_set_causes_no_false_positives(seed: int) -> None:
    random = Random(seed)
    members: list[bytes] = []
    history = History()
    effects = sorted((random.randrange(10_000), random.randrange(200)) for _ in range(400))
    for effect_ns, spread_ns in effects:
        begin_ns = max(0, effect_ns - random.randrange(spread_ns + 1))
        end_ns = effect_ns + random.randrange(spread_ns + 1)
        kind = random.choice([OpKind.ADD, OpKind.REMOVE, OpKind.MEMBERS])
        element = b"%d" % random.randrange(20)
        if kind is OpKind.MEMBERS:
            history.add(
                Operation(1, kind, b"s", begin_ns, OpOutcome.OK, end_ns, outputs=tuple(members))
            )
            continue
        is_unknown = random.random() < 0.2
        if not is_unknown or random.random() < 0.5:
            members = [each for each in members if each != element]
            members += [element] if kind is OpKind.ADD else []
        ending, returned_ns = (OpOutcome.UNKNOWN, None) if is_unknown else (OpOutcome.OK, end_ns)
        history.add(Operation(1, kind, b"s", begin_ns, ending, returned_ns, input=element))
    assert judge_set(history.operations) == []
