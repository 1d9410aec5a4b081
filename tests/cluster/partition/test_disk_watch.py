"""Detection of stalled disks, and how a leader with such a disk gives up its leadership."""

from collections.abc import Sequence

import pytest

from kvstore.cluster.fitness.handover import StepDown, TransferLeadership, plan_step_down
from kvstore.cluster.fitness.stuck_disk import DiskState, DiskTimeout, DiskWatch
from kvstore.cluster.ids import ReplicaId

TIMEOUT = DiskTimeout(stuck_ticks=4, step_down_ticks=8, recovery_ticks=10)
QUICK, STUCK, RECOVERING = DiskState.HEALTHY, DiskState.STUCK, DiskState.RECOVERING
TWO, THREE = ReplicaId(2), ReplicaId(3)


def states(writes: Sequence[int | None]) -> list[DiskState]:
    watch = DiskWatch(TIMEOUT)
    found = []
    for write in writes:
        watch.tick(write)
        found.append(watch.state)
    return found


def test_a_busy_disk_with_short_writes_is_healthy() -> None:
    assert set(states([n // 4 for n in range(100)])) == {QUICK}


def test_a_long_write_marks_the_disk_stuck_and_then_slow_until_it_recovers() -> None:
    found = states([1] * 7 + [None] * 12)
    assert found[:4] == [QUICK] * 4
    assert found[4:7] == [STUCK] * 3
    assert found[7:16] == [RECOVERING] * 9
    assert found[16:] == [QUICK] * 3


def test_another_long_write_restarts_the_recovery_period() -> None:
    found = states([1] * 6 + [None] * 5 + [2] * 6 + [3] * 4 + [None] * 5)
    assert found[11:15] == [RECOVERING] * 4
    assert found[15:17] == [STUCK] * 2
    assert found[17:] == [RECOVERING] * 9


def test_writing_ticks_is_the_duration_of_the_current_write() -> None:
    watch = DiskWatch(TIMEOUT)
    for write, lasted in ((None, 0), (None, 0), (1, 0), (1, 1), (1, 2), (2, 0), (None, 0)):
        watch.tick(write)
        assert watch.writing_ticks == lasted


@pytest.mark.parametrize(
    ("writing", "heirs", "attempt", "others", "expected"),
    [
        (4, [TWO, THREE], 0, True, TransferLeadership(TWO)),
        (4, [TWO, THREE], 1, True, TransferLeadership(THREE)),
        (4, [TWO, THREE], 2, True, TransferLeadership(TWO)),
        (7, [TWO], 9, True, TransferLeadership(TWO)),
        (8, [TWO], 9, True, StepDown()),
        (8, [], 0, True, StepDown()),
        (4, [TWO], 0, False, None),
        (8, [TWO], 0, False, None),
        (8, [], 0, False, None),
        (4, [], 0, True, None),
        (0, [TWO], 0, True, TransferLeadership(TWO)),
        (0, [], 0, True, None),
    ],
)
def test_a_stalled_leader_transfers_leadership_then_steps_down_if_others_can_elect(
    writing: int,
    heirs: list[ReplicaId],
    attempt: int,
    others: bool,
    expected: TransferLeadership | StepDown | None,
) -> None:
    assert expected == plan_step_down(
        TIMEOUT,
        writing_ticks=writing,
        successors=heirs,
        attempt=attempt,
        others_can_elect=others,
    )


def test_with_default_settings_a_stalled_leader_steps_down_within_ten_seconds() -> None:
    timeout = DiskTimeout.from_election_timeout(24)
    assert timeout.step_down_ticks * 50 <= 10_000


@pytest.mark.parametrize("ticks", [(0, 1, 1), (2, 2, 2), (2, 3, 2)])
def test_disk_timeouts_that_are_not_ascending_are_refused(ticks: tuple[int, int, int]) -> None:
    with pytest.raises(ValueError, match="ascending"):
        DiskTimeout(*ticks)
