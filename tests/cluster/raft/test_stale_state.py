"""State left over from an earlier term, transfer, check or write does not affect the next one."""

import pytest

from kvstore.cluster.ids import Index
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.log import RaftLog
from kvstore.cluster.raft.messages import AppendResponse, TimeoutNow
from kvstore.cluster.raft.reads import TooManyReads
from tests.cluster.raft.memory_log import MemoryLogStorage
from tests.cluster.raft.solo import (
    ME,
    THREE,
    TWO,
    Solo,
    configuration,
    entry,
    indexes,
    log_of,
    only,
)


def leader(config: RaftConfig | None = None) -> Solo:
    solo = Solo(config=config)
    solo.lead(caught_up=(TWO, THREE))
    return solo


def tick_with_responses(solo: Solo, ticks: int) -> None:
    for _ in range(ticks):
        solo.tick()
        solo.step(solo.heartbeat_reply(TWO), solo.heartbeat_reply(THREE))


def test_a_transfer_after_an_aborted_one_starts_and_gets_its_full_timeout() -> None:
    solo = leader()
    solo.raft.transfer_leadership(TWO)
    tick_with_responses(solo, solo.config.election_ticks_min)
    assert solo.raft.status().transfer_to is None
    solo.raft.transfer_leadership(THREE)
    assert solo.settle() == [TimeoutNow(ME, THREE, solo.raft.term)]
    tick_with_responses(solo, solo.config.election_ticks_min - 1)
    assert solo.raft.status().transfer_to == THREE
    tick_with_responses(solo, 1)
    assert solo.raft.status().transfer_to is None


@pytest.mark.parametrize("old_entries", [1, 3])
def test_a_pending_acknowledgement_of_an_old_term_does_not_replace_one_of_the_new_term(
    old_entries: int,
) -> None:
    solo = Solo()
    solo.raft.step(solo.append(term=1, terms=[1] * old_entries, sender=TWO))
    solo.raft.step(solo.append(term=2, terms=[2, 2], sender=THREE))
    responses = only(AppendResponse, solo.settle(), THREE)
    assert responses == [AppendResponse(ME, THREE, solo.raft.term, True, Index(2))]


def test_confirmed_reads_no_longer_count_against_the_read_limit() -> None:
    solo = leader(RaftConfig(reads_waiting_max=3))
    for round_number in range(1, 4):
        for context in range(3):
            solo.raft.read_index(context)
        with pytest.raises(TooManyReads):
            solo.raft.read_index(3)
        solo.settle()
        solo.step(solo.heartbeat_reply(TWO, round_number))
    assert solo.raft.status().reads_waiting == 0


@pytest.mark.parametrize(
    ("bytes_max", "expected"), [(1, [1]), (4, [1, 2]), (5, [1, 2]), (6, [1, 2, 3, 4, 5])]
)
def test_a_batch_cut_short_by_the_size_limit_skips_no_entries(
    bytes_max: int, expected: list[int]
) -> None:
    """Three entries of two bytes are in storage, and two empty ones are still unstable."""
    storage = MemoryLogStorage()
    storage.append(log_of([1, 1, 1], data=b"xx"))
    log = RaftLog(storage, commit=Index(0), applied=Index(0), configuration=configuration(3))
    for index in (4, 5):
        log.append(entry(index, 1))
    assert indexes(log.entries(1, bytes_max)) == expected
