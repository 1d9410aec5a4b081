"""Change streams: valid ones pass, and each kind of planted bug is found."""

from dataclasses import replace
from random import Random

import pytest

from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Guarantee, Judgement, Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome, RecordedReceipt
from kvstore.proof.judge.stream import RecordedChange, RecordedChangeKind, RecordedStream
from tests.proof.judge.streamed import PLANTS, Plant, StreamHistoryConfig, good_streams


def of_streams(judgement: Judgement) -> Verdict:
    (ruling,) = [e.verdict for e in judgement.guarantees if e.guarantee is Guarantee.STREAMS]
    return ruling


@pytest.mark.parametrize("seed", range(20))
def test_good_streams_pass(seed: int) -> None:
    random = Random(seed)
    shape = StreamHistoryConfig(
        unknown=random.choice((0, 0.1, 0.5)), partitions=random.choice((1, 3))
    )
    judgement = judge(good_streams(random, shape))
    assert judgement.violations == 0, judgement.findings[0].text()
    assert of_streams(judgement) is Verdict.FINE


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("plant", PLANTS.values(), ids=PLANTS)
def test_planted_bugs_are_found(plant: Plant, seed: int) -> None:
    random = Random(seed)
    history = good_streams(random, StreamHistoryConfig())
    plant(random, history)
    judgement = judge(history)
    assert of_streams(judgement) is Verdict.VIOLATION
    assert any(each.guarantee == "stream" for each in judgement.findings)


def put(revision: int, key: bytes, value: bytes | None) -> RecordedChange:
    return RecordedChange(0, revision, RecordedChangeKind.PUT, key, value)


def wrote(at_ns: int, key: bytes, value: bytes, revision: int | None = None) -> Operation:
    """Returns a put. Without a revision, its outcome is unknown."""
    if revision is None:
        return Operation(1, OpKind.PUT, key, at_ns, OpOutcome.UNKNOWN, input=value)
    told = {"partition": 0, "receipt": RecordedReceipt(revision)}
    return Operation(1, OpKind.PUT, key, at_ns, OpOutcome.OK, at_ns + 5, input=value, **told)  # type: ignore[arg-type]


def watched(at_ns: int, after: int, through: int, *changes: RecordedChange) -> Operation:
    stream = RecordedStream({0: after}, {0: through}, changes)
    return Operation(9, OpKind.WATCH, b"k", at_ns, OpOutcome.OK, at_ns + 5, stream=stream)


def finding(*operations: Operation) -> str:
    """Returns the text of the only finding."""
    judgement = judge(History(list(operations)))
    (found,) = judgement.findings
    return found.text()


def test_a_finding_names_the_missed_change_and_shows_the_operations_involved() -> None:
    text = finding(
        wrote(10, b"k1", b"a", 7), wrote(20, b"k1", b"b", 8), watched(30, 5, 8, put(8, b"k1", b"b"))
    )
    assert text.splitlines()[0] == (
        'stream: put "k1" "a" at 7 of partition 0: a stream from 5 to 8 did not give it'
    )
    assert 'watch "k"' in text
    assert '0: 8 put "k1" "b"' in text


def test_a_write_of_unknown_outcome_may_appear_at_most_once() -> None:
    unknown = wrote(10, b"k1", b"a")
    assert judge(History([unknown, watched(30, 0, 9)])).violations == 0
    once = watched(30, 0, 9, put(7, b"k1", b"a"))
    assert judge(History([unknown, once])).violations == 0
    twice = watched(30, 0, 9, put(7, b"k1", b"a"), put(9, b"k1", b"a"))
    assert "no unmatched write explains" in finding(unknown, twice)


def test_a_stream_cannot_start_beyond_the_revision_of_a_later_write() -> None:
    late = wrote(10, b"k1", b"a", 7)
    assert "had only reached 7" in finding(watched(0, 8, 8), late)
    assert judge(History([watched(0, 6, 6), late])).violations == 0


def test_changes_without_values_are_judged_by_their_keys() -> None:
    known = wrote(10, b"k1", b"a", 7)
    assert judge(History([known, watched(30, 5, 8, put(7, b"k1", None))])).violations == 0
    assert "for another" in finding(known, watched(30, 5, 8, put(7, b"k2", None)))


def test_an_unexplained_change_in_a_truncated_history_is_undecided() -> None:
    history = History([watched(30, 0, 9, put(7, b"k1", b"a"))], truncation_reason="it was killed")
    assert judge(history).verdict is Verdict.UNDECIDED
    history.add(wrote(10, b"k1", b"b", 8))
    assert judge(history).verdict is Verdict.VIOLATION


def test_a_change_at_revision_zero_is_a_violation_even_in_an_unlisted_partition() -> None:
    change = replace(put(0, b"k1", b"a"), partition=7)
    findings = judge(History([watched(30, 5, 5, change)])).findings
    assert any("the stream was at 0 already" in each.text() for each in findings)
