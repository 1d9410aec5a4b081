"""The checks beside the history of a run: when keys may expire, and how fresh reads must be."""

from collections.abc import Sequence

import pytest

from kvstore import Consistency, Receipt
from kvstore.proof.judge.finding import Violation
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.simulation.clients.journal import FreshnessChecker, TtlWrite, expiry_deletes

S = 1_000_000_000
KEY = b"key"


def put(begins_s: float, value: bytes, ttl_s: float = 10) -> TtlWrite:
    return _done(OpKind.PUT, begins_s, input=value), ttl_s


def touch(begins_s: float, value: bytes, ttl_s: float = 10) -> TtlWrite:
    return _done(OpKind.CAS, begins_s, input=value, expected=value, applied=True), ttl_s


def touch_of_unknown_outcome(begins_s: float, value: bytes, ttl_s: float) -> TtlWrite:
    begins_ns = int(begins_s * S)
    return Operation(1, OpKind.CAS, KEY, begins_ns, OpOutcome.UNKNOWN, None, value, value), ttl_s


def get(begins_s: float, value: bytes | None) -> Operation:
    return _done(OpKind.GET, begins_s, output=value)


def _done(kind: OpKind, begins_s: float, **fields: object) -> Operation:
    begins_ns = int(begins_s * S)
    return Operation(1, kind, KEY, begins_ns, OpOutcome.OK, begins_ns + S, **fields)  # type: ignore[arg-type]


def is_valid(
    *found: TtlWrite | Operation, fastest: float = 1.0, jumps: Sequence[tuple[int, float]] = ()
) -> bool:
    ttls = [each for each in found if isinstance(each, tuple)]
    operations = [each[0] if isinstance(each, tuple) else each for each in found]
    history = History([*operations, *expiry_deletes(ttls, fastest, jumps)])
    return judge(history).verdict is Verdict.FINE


def test_a_key_may_expire_after_its_ttl_and_not_before() -> None:
    assert is_valid(put(0, b"a"), get(5, b"a"), get(11, None))
    assert is_valid(put(0, b"a"), get(20, b"a"), get(22, None))
    assert not is_valid(put(0, b"a"), get(7, None))


def test_only_a_new_write_brings_an_expired_key_back() -> None:
    assert is_valid(put(0, b"a"), get(11, None), put(13, b"b"), get(15, b"b"))
    assert not is_valid(put(0, b"a"), get(11, None), get(13, b"a"))


def test_a_fast_clock_or_a_clock_jump_allows_a_correspondingly_early_expiry() -> None:
    assert is_valid(put(0, b"a"), get(8, None), fastest=1.25)
    assert not is_valid(put(0, b"a"), get(6, None), fastest=1.25)
    assert is_valid(put(0, b"a"), get(7, None), jumps=[(5 * S, 3.0)])
    assert not is_valid(put(0, b"a"), get(3, None), jumps=[(5 * S, 30.0)])
    assert not is_valid(put(6, b"a"), get(10, None), jumps=[(5 * S, 30.0)])


def test_the_latest_ttl_of_a_key_decides_when_it_may_expire() -> None:
    assert not is_valid(put(0, b"a"), touch(5, b"a"), get(12, None))
    assert is_valid(put(0, b"a"), touch(5, b"a"), get(15, None))
    assert is_valid(put(0, b"a"), touch(5, b"a", 1), get(7, None))


def test_a_touch_of_unknown_outcome_may_shorten_a_ttl_but_not_extend_it() -> None:
    assert is_valid(put(0, b"a"), touch_of_unknown_outcome(2, b"a", 1), get(4, None))
    assert is_valid(put(0, b"a"), touch_of_unknown_outcome(2, b"a", 99), get(11, None))


def receipt(index: int, level: Consistency, age_s: float | None = None) -> Receipt:
    return Receipt("n1", 0, 1, index, index, level, age_s)


@pytest.fixture
def levels() -> FreshnessChecker:
    """Index 5 was acknowledged after 1 s, and index 7 after 2 s."""
    levels = FreshnessChecker(clock_rate_min=0.8)
    levels.on_write(1, receipt(5, Consistency.LINEARIZABLE), 1 * S)
    levels.on_write(1, receipt(7, Consistency.LINEARIZABLE), 2 * S)
    return levels


@pytest.mark.parametrize(("index", "age_s"), [(7, 0.0), (5, 1.0), (5, 0.9), (0, 2.0)])
def test_a_stale_read_may_be_as_old_as_its_receipt_reports(
    levels: FreshnessChecker, index: int, age_s: float
) -> None:
    levels.on_read(1, receipt(index, Consistency.STALE, age_s), 3 * S)


@pytest.mark.parametrize(("index", "age_s"), [(5, 0.0), (5, 0.7), (4, 1.5)])
def test_a_stale_read_older_than_its_receipt_reports_is_a_violation(
    levels: FreshnessChecker, index: int, age_s: float
) -> None:
    with pytest.raises(Violation, match="as it said, there had been"):
        levels.on_read(1, receipt(index, Consistency.STALE, age_s), 3 * S)


def test_a_session_read_behind_its_session_is_a_violation(levels: FreshnessChecker) -> None:
    levels.on_read(2, receipt(5, Consistency.SESSION), 3 * S)
    with pytest.raises(Violation, match="its session had seen 7"):
        levels.on_read(1, receipt(5, Consistency.SESSION), 3 * S)
