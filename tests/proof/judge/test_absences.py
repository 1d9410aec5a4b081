"""The judge checks only a few of the scans that missed a key, without changing the verdict."""

from collections import Counter
from collections.abc import Iterable
from random import Random

import pytest

from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.scans import ScanIndex, TimeInterval

WRITES = (OpKind.PUT, OpKind.DELETE), (OpKind.INCREMENT,), (OpKind.APPEND,)


def scan(begin_ns: int, end_ns: int, *found: bytes) -> Operation:
    return Operation(1, OpKind.SCAN, b"k", begin_ns, OpOutcome.OK, end_ns, outputs=found)


@pytest.mark.parametrize(
    ("busy", "told"),
    [
        ([], [(0, 1)]),
        ([(2, 3)], [(0, 1), (2, 3), (4, 5)]),
        ([(5, 6)], [(0, 1), (4, 5), (6, 7), (8, 9)]),
        ([(0, 3), (3, 9)], [(0, 1), (2, 3), (4, 5), (6, 7), (8, 9)]),
    ],
)
def test_only_the_first_scan_between_two_operations_on_a_key_is_relevant(
    busy: list[TimeInterval], told: list[TimeInterval]
) -> None:
    scans = ScanIndex([scan(begin_ns, begin_ns + 1) for begin_ns in (8, 4, 0, 6, 2)])
    assert [(each.invoked_ns, each.returned_ns) for each in scans.relevant_scans(busy)] == told


def random_history(random: Random) -> History:
    """Returns a few operations on one key, including scans. About half of the results are valid."""
    history = History()
    writes = random.choice(WRITES)
    length = random.choice((8, 30))
    for client in range(random.randrange(4, 12)):
        begin_ns = random.randrange(length)
        end_ns = begin_ns + random.randrange(length // 4)
        if random.random() < 0.6:
            value = random.choice((None, None, None, b"1"))
            found = () if value is None else (b"k=" + value,)
            history.add(scan(begin_ns, end_ns, *found))
            continue
        kind, ending = random.choice(writes), random.choice((OpOutcome.OK, OpOutcome.UNKNOWN))
        data = (
            None if kind is OpKind.DELETE else b"1" if kind is not OpKind.APPEND else b"%d" % client
        )
        returned_ns = end_ns if ending is OpOutcome.OK else None
        history.add(Operation(client, kind, b"k", begin_ns, ending, returned_ns, input=data))
    return history


def test_skipping_irrelevant_scans_does_not_change_the_verdict(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    histories = [random_history(Random(seed)) for seed in range(2000)]
    found = [judge(history).verdict for history in histories]

    def all_of_them(scans: ScanIndex, _busy: Iterable[TimeInterval]) -> list[Operation]:
        return scans._scans

    monkeypatch.setattr(ScanIndex, "relevant_scans", all_of_them)
    assert found == [judge(history).verdict for history in histories]
    assert min(Counter(found)[each] for each in (Verdict.FINE, Verdict.VIOLATION)) > 500


@pytest.mark.timeout(30)
def test_judging_many_scans_of_a_queue_takes_linear_time() -> None:
    history = History()
    for number in range(5000):
        at_ns = 10 * number
        key = b"k%d" % number
        history.add(Operation(0, OpKind.PUT, key, at_ns, OpOutcome.OK, at_ns + 1, input=b"x"))
        history.add(scan(at_ns + 2, at_ns + 3, key + b"=x"))
        history.add(Operation(0, OpKind.DELETE, key, at_ns + 4, OpOutcome.OK, at_ns + 5))
    assert judge(history).verdict is Verdict.FINE
