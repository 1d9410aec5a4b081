"""The judge of the mixed workload accepts valid histories, and finds each kind of violation."""

from collections import Counter
from dataclasses import replace
from typing import Any

import pytest

from kvstore.codec.locks import Fence
from kvstore.errors import ConfigurationError
from kvstore.proof.judge.call import (
    AccessAction,
    AtomicScope,
    Feature,
    KeyAccess,
    MixedCall,
    RefusalReason,
)
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.judge.judgement import Verdict
from kvstore.proof.judge.mixed.feature_pairs import count_feature_pairs
from kvstore.proof.judge.operation import Operation, OpKind, OpOutcome
from kvstore.proof.judge.stream import RecordedChange, RecordedChangeKind, RecordedStream

A, B, FAR = b"a", b"b", b"far"
PARTITIONS = {A: 0, B: 0, FAR: 1}
SECOND = 1_000_000_000
END = 1000


def put(key: bytes, value: bytes, **more: Any) -> KeyAccess:
    return KeyAccess(AccessAction.PUT, key, value, **more)


def get(key: bytes, value: bytes | None) -> KeyAccess:
    return KeyAccess(AccessAction.GET, key, value)


class HistoryBuilder:
    """Builds a history call by call, with times in seconds."""

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        self.changes: list[RecordedChange] = []
        self.revisions: Counter[int] = Counter()

    def call(
        self,
        start: int,
        end: int | None,
        *accesses: KeyAccess,
        client: int = 1,
        fails: bool = False,
        **fields: Any,
    ) -> None:
        """Without an `end`, the outcome is unknown."""
        outcome = OpOutcome.UNKNOWN if end is None else OpOutcome.FAIL if fails else OpOutcome.OK
        is_spread = len({PARTITIONS[each.key] for each in accesses}) > 1
        call = MixedCall(accesses=list(accesses), is_spread=is_spread, **fields)
        end_ns = None if end is None else end * SECOND
        self.operations.append(
            Operation(client, OpKind.MIXED, b"", start * SECOND, outcome, end_ns, call=call)
        )

    def change(
        self, key: bytes, value: bytes | None, transaction: str | None = None, expires: bool = False
    ) -> None:
        """Records the next change in the partition of `key`."""
        kind = (
            RecordedChangeKind.EXPIRY
            if expires
            else RecordedChangeKind.PUT
            if value
            else RecordedChangeKind.DELETE
        )
        partition = PARTITIONS[key]
        self.revisions[partition] += 1
        revision = self.revisions[partition]
        self.changes.append(
            RecordedChange(partition, revision, kind, key, value, transaction=transaction)
        )

    def write(self, start: int, end: int, key: bytes, value: bytes, **fields: Any) -> None:
        """Records a put and its change."""
        self.call(start, end, put(key, value), **fields)
        self.change(key, value)

    def history(self) -> History:
        """Adds the reference stream, and returns the history after a round trip through JSON."""
        stream = RecordedStream({0: 0, 1: 0}, dict(self.revisions), tuple(self.changes))
        self.call(END, END + 1, stream=stream, is_reference=True)
        return History.parse(History(self.operations).lines(), "story")

    def finding(self) -> str:
        """Returns the text of the judge's findings, which is empty if the history is valid."""
        judgement = judge(
            self.history(), earliest_expiry=lambda x, ttl_s: x.invoked_ns + int(ttl_s * SECOND)
        )
        assert not judgement.undecided
        return "".join(each.text() for each in judgement.findings)


@pytest.fixture
def story() -> HistoryBuilder:
    """Key A has the value 01 from second 1 on."""
    story = HistoryBuilder()
    story.write(0, 1, A, b"01")
    return story


def test_all_kinds_of_writes_on_one_key_are_explained(story: HistoryBuilder) -> None:
    story.call(2, 3, KeyAccess(AccessAction.INCREMENT, A, b"5", result=6))
    story.change(A, b"6")
    story.call(4, None, KeyAccess(AccessAction.APPEND, A, b"+7"))
    story.change(A, b"6+7")
    story.call(5, 6, KeyAccess(AccessAction.INCREMENT, A, b"8"), refusal=RefusalReason.NOT_A_NUMBER)
    story.call(7, 8, KeyAccess(AccessAction.TOUCH, A, ttl_s=1.0, result=1))
    story.change(A, b"6+7")
    story.change(A, None, expires=True)
    story.call(10, 11, KeyAccess(AccessAction.DELETE, A, result=0))
    story.call(10, 11, put(A, b"09", if_value=b"6+7"), refusal=RefusalReason.CONDITION)
    story.call(12, None, put(A, b"010"))
    assert story.finding() == ""


@pytest.mark.parametrize(
    ("by", "bounds", "is_allowed"),
    [
        (-3, {"min": -2}, True),
        (-3, {"min": -1}, False),
        (-3, {"max": -5}, True),
        (3, {"max": 4}, True),
        (3, {"max": 3}, False),
        (3, {"min": 9}, True),
    ],
)
@pytest.mark.parametrize("is_applied", [False, True])
def test_an_increment_is_refused_exactly_if_it_would_pass_its_bound(
    story: HistoryBuilder, by, bounds, is_allowed, is_applied
) -> None:
    increment = KeyAccess(AccessAction.INCREMENT, A, b"%d" % by, **bounds)
    story.call(2, 3, increment, refusal=None if is_applied else RefusalReason.BOUND)
    if is_applied:
        story.change(A, b"%d" % (1 + by))
    assert (story.finding() == "") == (is_applied == is_allowed)


def test_an_acknowledged_write_without_a_change_is_found(story: HistoryBuilder) -> None:
    story.call(2, 3, put(A, b"02"))
    assert 'no state of "a"' in story.finding()


def test_a_change_that_no_call_explains_is_found(story: HistoryBuilder) -> None:
    story.change(A, b"02")
    assert "no call is left to explain" in story.finding()


def test_a_failed_call_that_changed_a_key_is_found(story: HistoryBuilder) -> None:
    story.write(2, 3, A, b"02", fails=True)
    assert "was told that it changed nothing" in story.finding()


def test_a_call_that_took_effect_twice_is_found(story: HistoryBuilder) -> None:
    story.call(2, 3, KeyAccess(AccessAction.INCREMENT, A, b"5"))
    story.change(A, b"6")
    story.change(A, b"11")
    assert "took effect twice" in story.finding()


@pytest.mark.parametrize(
    "access",
    [
        put(A, b"02", if_revision=0),
        put(A, b"02", revision=7),
        KeyAccess(AccessAction.INCREMENT, A, b"1", result=3),
    ],
)
def test_conditions_and_results_must_fit_the_state_before(
    story: HistoryBuilder, access: KeyAccess
) -> None:
    story.call(2, 3, access)
    story.change(A, b"02" if access.action is AccessAction.PUT else b"2")
    assert "do not explain" in story.finding()


def test_a_refusal_although_the_condition_held_is_found(story: HistoryBuilder) -> None:
    story.call(2, 3, put(A, b"02", if_value=b"01"), refusal=RefusalReason.CONDITION)
    assert 'no state of "a"' in story.finding()


@pytest.mark.parametrize(("changes", "found"), [(1, "no change of its own"), (2, ""), (3, "left")])
def test_each_delete_has_one_change(story: HistoryBuilder, changes: int, found: str) -> None:
    for _ in range(2):
        story.call(2, 9, KeyAccess(AccessAction.DELETE, A, result=1))
    for number in range(changes):
        story.change(A, None)
        story.write(2, 9, A, b"0%d" % (2 + number))
    finding = story.finding()
    assert found in finding
    assert bool(finding) == bool(found)


def test_the_order_of_changes_in_a_partition_must_respect_real_time(story: HistoryBuilder) -> None:
    story.write(4, 5, A, b"02")
    story.write(2, 3, B, b"03")
    assert "ended too early" in story.finding()


def test_a_part_of_a_transaction_may_be_applied_after_a_later_write(story: HistoryBuilder) -> None:
    story.call(2, 3, put(A, b"02"), put(FAR, b"03"))
    story.write(4, 5, B, b"04")
    story.change(A, b"02", "t")
    story.change(FAR, b"03", "t")
    assert story.finding() == ""


def test_a_transaction_takes_effect_in_all_partitions(story: HistoryBuilder) -> None:
    story.call(2, None, put(A, b"02"), put(FAR, b"03"))
    story.change(A, b"02", "t")
    story.call(4, 5, get(A, b"02"))
    assert 'no state of "far"' in story.finding()


def test_write_skew_is_found(story: HistoryBuilder) -> None:
    story.call(2, 3, get(A, b"01"), put(FAR, b"02"))
    story.call(2, 3, get(FAR, None), put(A, b"03"))
    story.change(FAR, b"02", "t")
    story.change(A, b"03", "u")
    assert "in a cycle" in story.finding()


@pytest.mark.parametrize(
    ("scope", "is_fine"), [(AtomicScope.KEY, True), (AtomicScope.PARTITION, False)]
)
def test_a_consistent_scan_shows_no_effect_before_its_cause(
    story: HistoryBuilder, scope: AtomicScope, is_fine: bool
) -> None:
    story.call(3, 4, put(A, b"02"), put(FAR, b"03"))
    story.write(5, 6, B, b"04")
    story.change(A, b"02", "t")
    story.change(FAR, b"03", "t")
    story.call(2, 7, get(A, b"01"), get(B, b"04"), scope=scope, revisions={0: 2})
    assert (story.finding() == "") == is_fine


@pytest.mark.parametrize(
    ("scope", "is_fine"), [(AtomicScope.PARTITION, True), (AtomicScope.CALL, False)]
)
def test_only_a_point_in_time_read_must_see_whole_transactions(
    story: HistoryBuilder, scope: AtomicScope, is_fine: bool
) -> None:
    story.call(3, 4, put(A, b"02"), put(FAR, b"03"))
    story.change(A, b"02", "t")
    story.change(FAR, b"03", "t")
    story.call(2, 5, get(A, b"01"), get(FAR, b"03"), scope=scope)
    assert (story.finding() == "") == is_fine


@pytest.mark.parametrize(
    ("fields", "is_fine"),
    [
        ({}, False),
        ({"is_session_read": True}, False),
        ({"is_session_read": True, "client": 2}, True),
        ({"is_session_read": True, "client": 2, "revisions": {0: 2}}, False),
        ({"staleness_s": 1.0}, False),
        ({"staleness_s": 10.0}, True),
    ],
)
def test_the_consistency_level_decides_whether_an_old_value_is_valid(
    story: HistoryBuilder, fields: dict[str, Any], is_fine: bool
) -> None:
    story.write(2, 3, A, b"02")
    story.call(10, 11, get(A, b"01"), **fields)
    assert (story.finding() == "") == is_fine


def test_a_session_does_not_go_back(story: HistoryBuilder) -> None:
    story.write(2, 3, B, b"02")
    story.call(4, 5, get(B, b"02"), client=2)
    story.call(6, 7, get(A, None), client=2, is_session_read=True)
    assert "which the session had seen" in story.finding()


@pytest.mark.parametrize(
    ("ttl_s", "read_at", "is_fine"), [(None, 20, False), (10.0, 5, False), (10.0, 20, True)]
)
@pytest.mark.parametrize("is_in_stream", [False, True])
def test_a_key_expires_only_after_its_ttl(
    story: HistoryBuilder, ttl_s: float | None, read_at: int, is_fine: bool, is_in_stream: bool
) -> None:
    story.call(2, 3, put(A, b"02", ttl_s=ttl_s))
    story.change(A, b"02")
    if is_in_stream:
        story.change(A, None, expires=True)
    story.call(read_at, read_at + 1, get(A, None))
    assert (story.finding() == "") == is_fine


def test_an_expired_key_does_not_come_back(story: HistoryBuilder) -> None:
    story.call(2, 3, put(A, b"02", ttl_s=1.0))
    story.change(A, b"02")
    story.call(5, 6, get(A, None))
    story.call(7, 8, get(A, b"02"), client=2)
    assert "ended too early" in story.finding()


@pytest.mark.parametrize(("key", "is_fine"), [(A, False), (FAR, True)])
def test_acquiring_a_lock_fences_its_own_partition(
    story: HistoryBuilder, key: bytes, is_fine: bool
) -> None:
    story.call(2, 3, fence=Fence(b"lock", 9), lock_partition=0)
    story.write(4, 5, key, b"02", fence=Fence(b"lock", 8))
    assert (story.finding() == "") == is_fine


@pytest.mark.parametrize("key", [A, FAR])
@pytest.mark.parametrize("later", [Fence(b"lock", 9), Fence(b"lock", 9, True, False)])
@pytest.mark.parametrize("is_recorded", [False, True])
@pytest.mark.parametrize(("start", "is_fine"), [(2, True), (4, False)])
def test_no_write_with_an_exact_fence_follows_a_later_acquisition(
    story, key, later, is_recorded, start, is_fine
):
    story.call(2, 3, fence=later, lock_partition=0)
    story.write(start, 5, key, b"02", fence=Fence(b"lock", 8, True, is_recorded))
    assert (story.finding() == "") == is_fine


@pytest.mark.parametrize("is_recorded", [False, True])
def test_an_exact_fence_shuts_out_hand_made_ones_only_if_it_is_recorded(story, is_recorded):
    story.write(2, 3, FAR, b"02", fence=Fence(b"lock", 9, True, is_recorded))
    story.write(4, 5, FAR, b"03", fence=Fence(b"lock", 8))
    assert bool(story.finding()) == is_recorded


@pytest.mark.parametrize(("feature_level", "is_fine"), [(1, True), (2, False)])
def test_a_transaction_fences_its_partitions_from_level_2_on(
    story: HistoryBuilder, feature_level: int, is_fine: bool
) -> None:
    later = Fence(b"lock", 9)
    story.call(2, 3, put(A, b"02"), put(FAR, b"03"), fence=later, feature_level=feature_level)
    story.write(4, 5, B, b"04", fence=Fence(b"lock", 8))
    story.change(A, b"02", "t")
    story.change(FAR, b"03", "t")
    assert (story.finding() == "") == is_fine


@pytest.mark.parametrize(
    ("after", "given", "found"),
    [
        (1, [1, 2], ""),
        (1, [2], "did not deliver"),
        (1, [2, 1], "did not deliver"),
        (1, [1, 1, 2], "did not deliver"),
        (2, [2], "skipped it"),
    ],
)
def test_a_watch_delivers_each_change_once_and_in_order(
    story: HistoryBuilder, after: int, given: list[int], found: str
) -> None:
    story.write(3, 4, A, b"02")
    story.write(5, 6, A, b"03")
    stream = RecordedStream({0: after}, {0: 3}, tuple(story.changes[each] for each in given))
    story.call(2, 7, KeyAccess(AccessAction.WATCH, A), stream=stream)
    finding = story.finding()
    assert found in finding
    assert bool(finding) == bool(found)


def test_a_watch_gives_the_right_previous_record(story: HistoryBuilder) -> None:
    story.write(3, 4, A, b"02")
    wrong = replace(story.changes[1], previous=(1, b"00"))
    story.call(
        2, 7, KeyAccess(AccessAction.WATCH, A), stream=RecordedStream({0: 1}, {0: 2}, (wrong,))
    )
    assert "wrong previous record" in story.finding()


@pytest.mark.parametrize(("end", "found"), [(3, ""), (5, "took 3.00 s"), (None, "did not succeed")])
def test_a_call_with_a_time_limit_must_succeed_in_time(
    story: HistoryBuilder, end: int | None, found: str
) -> None:
    story.call(2, end, get(A, b"01"), limit_s=1.0)
    finding = story.finding()
    assert found in finding
    assert bool(finding) == bool(found)


def test_calls_after_the_reference_stream_are_undecided(story: HistoryBuilder) -> None:
    story.call(END + 2, END + 3, put(A, b"02"))
    assert judge(story.history()).verdict is Verdict.UNDECIDED


def test_feature_pairs_are_counted_for_concurrent_calls_on_one_key() -> None:
    story = HistoryBuilder()
    story.call(0, 2, get(A, None), features=(Feature.GET,))
    story.call(1, 4, get(A, None), features=(Feature.SCAN,))
    story.call(1, 4, get(B, None), features=(Feature.BACKUP,))
    story.call(3, 5, put(A, b"01"), features=(Feature.PUT, Feature.TTL))
    assert count_feature_pairs(story.operations) == {
        "get + scan": 1,
        "put + scan": 1,
        "scan + ttl": 1,
    }


def test_a_call_with_an_unknown_field_is_refused(story: HistoryBuilder) -> None:
    line = next(story.history().lines()).replace('"accesses"', '"accessories"')
    with pytest.raises(ConfigurationError, match=r"line 1: .* is no call; its fields are features"):
        History.parse([line], "story")
