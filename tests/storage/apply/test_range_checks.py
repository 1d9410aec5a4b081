"""How a partition validates and locks the ranges that a transaction has read."""

from typing import Any

import pytest

from kvstore.codec.change import Action, ChangeStatus, decode_change_result
from kvstore.codec.command import OperationKind
from kvstore.codec.scan import Scan
from kvstore.codec.steps import Prepare, StepResult, StepStatus, decode_step_result, encode_prepare
from kvstore.codec.transaction import KEYS_END, Operations, PartitionTransaction, RangeCheck
from kvstore.server.storage.apply import changes, range_checks, two_phase
from kvstore.server.storage.state.partition_state import PartitionState
from tests.storage.apply.participant import Participant, T, U
from tests.storage.apply.partition import GROUP, K, Step, change, delete, expire, put

DONE, CHANGED = StepStatus.DONE, StepStatus.CHANGED
ALL = Scan(b"r/", b"r0", 0, 1 << 20)


def prepare(*ranges: RangeCheck, name: bytes = T) -> Step:
    part = PartitionTransaction([], Operations(), Operations(), ranges)
    return OperationKind.PREPARE, K, encode_prepare(Prepare(name, 1000, b"primary", part))


class RangePartition(Participant):
    """A partition with the keys r/1 and r/3, of revisions 2 and 3."""

    tags_rules_version = True
    read = RangeCheck(b"r/", b"r0", 2, 3)

    def __init__(self) -> None:
        super().__init__()
        self.do(put(b"r/1", b""), put(b"r/3", b""))

    def check(self, *ranges: RangeCheck, name: bytes = T, clock_ms: int = 1000) -> StepResult:
        kind, _key, argument = prepare(*ranges, name=name)
        return self.step(kind, argument, clock_ms)

    def put_expiring(self, *keys: bytes) -> None:
        """Puts keys that expire at 1100."""
        self.do(*(change(key, Action.PUT, ttl_ms=100) for key in keys), clock_ms=1000)


@pytest.fixture
def partition() -> RangePartition:
    return RangePartition()


@pytest.mark.parametrize("is_same_command", [False, True])
@pytest.mark.parametrize(
    ("writes", "status"),
    [
        ([put(b"r0", b""), put(b"r", b"")], DONE),
        ([put(b"r/2", b""), delete(b"r/2")], DONE),
        ([put(b"r/2", b"")], CHANGED),
        ([put(b"r/1", b"")], CHANGED),
        ([delete(b"r/1")], CHANGED),
        ([delete(b"r/1"), put(b"r/2", b"")], CHANGED),
    ],
    ids=["beside", "came and went", "added", "rewritten", "deleted", "replaced"],
)
def test_a_check_finds_every_change(
    partition: RangePartition, writes: list[Step], status: StepStatus, is_same_command: bool
) -> None:
    if not is_same_command:
        partition.do(*writes)
    results = partition.do(*writes * is_same_command, prepare(partition.read), clock_ms=1000)
    assert decode_step_result(results.extras[-1]).status is status


def test_a_range_lock_survives_a_restart_and_is_released_by_the_last_resolve(
    partition: RangePartition,
) -> None:
    writes = put(b"r/2", b""), delete(b"r/1"), put(b"r0", b"")
    assert partition.check(partition.read).status is DONE
    assert partition.check(RangeCheck(b"r/1", b"r/3", 1, 2), name=U).status is DONE
    partition.state = PartitionState(partition.engine, GROUP)
    assert partition.state.intents.holder(b"r/4").step.id == T
    partition.resolve(0, 0, T)
    assert partition.status(*writes) == [ChangeStatus.HELD, ChangeStatus.HELD, None]
    assert partition.prepare(writes[0]).status is StepStatus.HELD
    partition.resolve(0, 0, U)
    assert partition.status(*writes) == [None, None, None]


def test_a_check_fails_if_another_transaction_is_about_to_write_inside(
    partition: RangePartition,
) -> None:
    partition.prepare(put(b"r/2", b""), name=U)
    result = partition.check(partition.read)
    assert (result.status, result.rest) == (StepStatus.HELD, b"r/2")


def test_a_key_in_a_locked_range_does_not_expire_for_any_reader(partition: RangePartition) -> None:
    partition.put_expiring(b"r/2")
    assert partition.check(RangeCheck(b"r/", b"r0", 3, 4)).status is DONE
    partition.do(expire(b"r/2", 1100), clock_ms=2000)
    view = partition.state.view()
    assert b"r/2" in partition.state.scan(ALL).keys
    partition.resolve(0, 0)
    assert b"r/2" in view.scan(ALL).keys
    assert b"r/2" not in partition.state.scan(ALL).keys
    view.close()


def test_locking_a_range_does_not_revive_an_expired_key(partition: RangePartition) -> None:
    partition.put_expiring(b"r/2")
    assert partition.check(partition.read, clock_ms=2000).status is DONE
    assert partition.state.scan(ALL).keys == [b"r/1", b"r/3"]


def test_each_attempt_removes_some_of_very_many_expired_keys(
    partition: RangePartition, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "WORK_BYTES_MAX", 10 * range_checks.RANGE_COST_BYTES)
    partition.put_expiring(*(b"r/2/%d" % number for number in range(20)))
    statuses = [partition.check(partition.read, clock_ms=2000).status for _ in range(3)]
    assert statuses == [CHANGED, CHANGED, DONE]


def test_checks_beyond_the_budget_of_a_command_fail_as_busy(
    partition: RangePartition, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changes, "WORK_BYTES_MAX", 2 * range_checks.RANGE_COST_BYTES)
    results = partition.do(prepare(partition.read), prepare(partition.read, name=U), clock_ms=1000)
    first, second = map(decode_step_result, results.extras)
    assert (first.status, second.status) == (DONE, StepStatus.FAILED)
    assert decode_change_result(second.rest).status is ChangeStatus.BUSY


def test_a_partition_locks_a_limited_number_of_ranges(
    partition: RangePartition, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(two_phase, "LOCKED_RANGES_MAX", 1)
    assert partition.check(partition.read).status is DONE
    assert partition.check(partition.read, name=U).status is StepStatus.FULL


def test_many_checks_over_keys_that_the_batch_has_deleted_read_them_once(
    partition: RangePartition, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = [b"s/%d" % number for number in range(100)]
    partition.do(*(put(key, b"") for key in keys))
    scan, rows = partition.engine.scan, []

    def counted(*bounds: bytes, **options: Any) -> Any:
        page = scan(*bounds, **options)
        rows.extend(page.keys)
        return page

    monkeypatch.setattr(partition.engine, "scan", counted)
    checks = [RangeCheck(b"s/", KEYS_END, 0, 0)] * 50
    partition.do(*map(delete, keys), prepare(*checks), clock_ms=1000)
    assert (len(partition.state.intents), len(rows)) == (1, len(keys))
