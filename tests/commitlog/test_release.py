"""Segments that are released, spare files, and the bound on disk use."""

import errno
from dataclasses import replace

import pytest

from kvstore.errors import (
    ConfigurationError,
    CorruptionError,
    InvariantViolation,
    Outcome,
    ResourceExhausted,
)
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.commitlog.commit_log import (
    CommitLog,
    CommitLogFailed,
    CommitLogOptions,
    LogPosition,
)
from kvstore.server.commitlog.file_names import spare_name
from kvstore.server.commitlog.segment_files import SegmentFiles
from tests.commitlog.support import (
    FOLDER,
    OPTIONS,
    STICKY,
    STICKY_OPTIONS,
    RecordCollector,
    flip_bit,
    log_bytes,
    log_files,
    open_log,
    path_of,
    record,
    recovered_records,
)

FULL = "x" * 800
"""A record of this size fills a segment: each append begins the next one."""


def full(number: int) -> list[str]:
    return [f"{index:03}{FULL}" for index in range(number)]


def filled(
    segments: int, options: CommitLogOptions = OPTIONS
) -> tuple[MemoryFileSystem, CommitLog, list[LogPosition]]:
    """Returns the files, log and record positions of `segments` segments with one record each."""
    files = MemoryFileSystem()
    log, _ = open_log(files, options)
    positions = [log.append([record(text)])[0] for text in full(segments)]
    assert [each.segment for each in positions] == list(range(1, segments + 1))
    return files, log, positions


# Released segments


def test_released_segments_are_removed_when_the_next_segment_begins() -> None:
    files, log, _ = filled(4)
    before = files.operations
    log.release(3)
    assert files.operations == before, "nothing is written"
    assert (log.oldest_segment, log.segments) == (1, 4)
    log.append([record("fits in segment 4")])
    assert log.oldest_segment == 1
    log.append([record(FULL)])
    assert (log.oldest_segment, log.active_segment, log.segments) == (3, 5, 3)
    assert log.bytes_on_disk == log_bytes(files)
    log.close()
    assert recovered_records(files) == [
        *map(record, full(4)[2:]),
        record("fits in segment 4"),
        record(FULL),
    ]


def test_all_segments_but_the_active_one_can_be_released() -> None:
    _, log, _ = filled(3)
    log.release(log.active_segment)
    log.append([record(FULL)])
    assert (log.oldest_segment, log.active_segment) == (3, 4)
    with pytest.raises(InvariantViolation, match="segments before 5 released, but segment 4"):
        log.release(5)


def test_releasing_below_an_earlier_release_changes_nothing() -> None:
    _, log, _ = filled(3)
    log.release(3)
    log.release(1)
    log.append([record(FULL)])
    assert log.oldest_segment == 3


def test_a_released_record_cannot_be_read_even_while_its_file_exists() -> None:
    _, log, positions = filled(3)
    assert log.read(positions[0]) == full(1)[0].encode()
    log.release(2)
    for _ in range(2):
        with pytest.raises(InvariantViolation, match="all before 2 were released"):
            log.read(positions[0])
        assert log.read(positions[1]) == full(2)[1].encode()
        log.append([record(FULL)])


def test_the_files_of_released_segments_are_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    _, log, positions = filled(3)
    for position in positions:
        log.read(position)
    forgotten: list[int] = []
    forget = SegmentFiles.close_segment

    def noted(self: SegmentFiles, segment: int) -> None:
        forgotten.append(segment)
        forget(self, segment)

    monkeypatch.setattr(SegmentFiles, "close_segment", noted)
    log.release(3)
    log.append([record(FULL)])
    assert forgotten == [1, 2]
    assert log.read(positions[2]) == full(3)[2].encode()


def test_sticky_records_outlive_the_segments_that_they_were_written_to() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files, STICKY_OPTIONS)
    log.append([record("old", 1, STICKY), record("other", 2, STICKY)])
    log.append([record("new", 1, STICKY)])
    for text in full(3):
        log.append([record(text)])
    log.release(log.active_segment)
    log.append([record(FULL)])
    log.close()
    sticky = [record("new", 1, STICKY), record("other", 2, STICKY)]
    assert recovered_records(files, STICKY_OPTIONS) == [
        *sticky,
        record(full(3)[2]),
        *sticky,
        record(FULL),
    ]


def test_an_empty_sticky_record_stops_the_repetition_in_new_segments() -> None:
    """Otherwise every segment would forever hold the record of a group that has left the node."""
    files = MemoryFileSystem()
    log, _ = open_log(files, STICKY_OPTIONS)
    log.append([record("stays", 1, STICKY), record("goes", 2, STICKY)])
    log.append([record("", 2, STICKY)])
    log.append([record(FULL)])
    log.append([record(FULL)])
    log.close()
    log, records = open_log(files, STICKY_OPTIONS)
    assert records[-2:] == [record("stays", 1, STICKY), record(FULL)]
    log.append([record(FULL)])
    log.close()
    assert recovered_records(files, STICKY_OPTIONS)[-2:] == [
        record("stays", 1, STICKY),
        record(FULL),
    ]


def test_a_released_segment_that_reappears_is_ignored_and_removed() -> None:
    """Its removal had not been synced when the power failed."""
    files, log, _ = filled(3)
    old = files.contents(path_of(1))
    log.release(3)
    log.append([record(FULL)])
    log.close()
    files.put(path_of(1), old)
    log, records = open_log(files)
    assert records == [record(full(3)[2]), record(FULL)]
    assert not files.exists(path_of(1))
    assert log.bytes_on_disk == log_bytes(files)


def test_a_damaged_segment_does_not_matter_once_it_is_released() -> None:
    files, log, _ = filled(3)
    log.close()
    log, _ = open_log(files)
    flip_bit(files, path_of(1), 8 * 200)
    log.release(2)
    log.append([record(FULL)])
    log.close()
    assert recovered_records(files) == [record(full(3)[1]), record(full(3)[2]), record(FULL)]


# Spares


def test_a_released_segment_becomes_a_spare_and_then_a_segment_again() -> None:
    files, log, _ = filled(3)
    log.release(3)
    log.append([record(FULL)])
    assert (log.spares, log.segments) == (1, 2), "one of the two released ones is kept"
    assert log.bytes_on_disk == 3 * OPTIONS.segment_bytes
    spare = next(name for name in log_files(files) if name.endswith(".spare"))
    files.fail("create")
    files.fail("allocate")
    log.append([record(FULL)])
    assert not files.exists(f"{FOLDER}/{spare}")
    assert (log.spares, log.segments) == (0, 3)
    assert log.bytes_on_disk == log_bytes(files)
    log.close()
    assert recovered_records(files) == [record(full(3)[2]), record(FULL), record(FULL)]


def test_only_one_spare_is_kept() -> None:
    files, log, _ = filled(6)
    log.release(6)
    log.append([record(FULL)])
    assert log.spares == 1
    assert log.bytes_on_disk == log_bytes(files) == 3 * 1024
    log.close()
    files.put(f"{FOLDER}/{spare_name(77)}", bytes(1024))
    log, _ = open_log(files)
    assert log.spares == 1
    assert log.bytes_on_disk == log_bytes(files)


def test_only_files_of_the_standard_segment_size_are_kept_as_spares() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("y" * 2000)])
    log.append([record(FULL)])
    log.release(2)
    log.append([record(FULL)])
    assert log.spares == 1
    log.release(3)
    log.append([record(FULL)])
    log.append([record(FULL)])
    assert (log.oldest_segment, log.spares, log.segments) == (3, 0, 4)
    assert log.bytes_on_disk == log_bytes(files) == 4 * OPTIONS.segment_bytes
    log.close()
    log, _ = open_log(files, CommitLogOptions(segment_bytes=2048, payload_bytes_max=4096))
    assert log.spares == 0


def test_a_segment_is_preallocated_once_the_active_one_is_half_full() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.preallocate()
    assert log.spares == 0
    log.append([record("x" * 500)])
    log.preallocate()
    log.preallocate()
    assert log.spares == 1
    assert log.bytes_on_disk == log_bytes(files) == 2 * OPTIONS.segment_bytes
    before = files.operations
    log.append([record(FULL)])
    assert files.operations - before == 8, (
        "segment: written, synced, named, folder synced; seal; batch: written, synced, marked"
    )
    log.close()
    assert recovered_records(files) == [record("x" * 500), record(FULL)]


def test_a_preallocated_segment_is_as_good_as_a_new_one() -> None:
    """It does not count as recycled, so the log continues in it after a restart."""
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("x" * 500)])
    log.preallocate()
    log.append([record(FULL)])
    log.close()
    log, _ = open_log(files)
    assert log.recovery.cut is None
    assert log.append([record("goes on")])[0].segment == 2


def test_no_space_for_a_spare_does_not_fail_the_log() -> None:
    files = MemoryFileSystem(capacity_bytes=OPTIONS.segment_bytes + 100)
    log, _ = open_log(files)
    log.append([record("x" * 600)])
    log.preallocate()
    assert log.spares == 0
    assert log_files(files) == ["0000000000000001.segment"]
    log.append([record("small")])


def test_a_disk_that_fails_while_a_spare_is_made_stops_the_log() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("x" * 600)])
    files.fail("sync")
    with pytest.raises(CommitLogFailed):
        log.preallocate()
    with pytest.raises(CommitLogFailed, match="accepts no more"):
        log.append([record("a")])
    log.preallocate()


def test_a_large_batch_beside_a_spare_gets_a_file_of_its_own() -> None:
    """The spare is too small for the batch, and the names of the two files do not collide."""
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("x" * 600)])
    log.preallocate()
    log.append([record("y" * 3000)])
    assert (log.spares, log.segments) == (1, 2)
    assert log.bytes_on_disk == log_bytes(files)
    log.append([record(FULL)])
    assert (log.spares, log.segments) == (0, 3)
    log.close()
    assert recovered_records(files) == [record("x" * 600), record("y" * 3000), record(FULL)]


# The bound on disk use

BOUND = 3 * 1024 + 5 * 1024
BOUNDED = CommitLogOptions(
    segment_bytes=1024,
    payload_bytes_max=4096,
    batch_bytes_max=5 * 1024,
    sticky_kinds=frozenset({STICKY}),
    disk_bytes_max=BOUND,
)


def test_beyond_the_bound_appends_are_refused_before_anything_is_written() -> None:
    files, log, _ = filled(7, BOUNDED)
    assert log.bytes_on_disk == BOUND - 1024, "the space of one segment is reserved"
    before = files.operations
    for _ in range(3):
        with pytest.raises(ResourceExhausted, match="7168 bytes of at most 8192") as refusal:
            log.append([record(FULL)])
        assert refusal.value.outcome is Outcome.DEFINITE
        log.preallocate()
    assert log.spares == 1
    assert log.bytes_on_disk == log_bytes(files) == BOUND
    assert files.operations - before == 3, "only the spare was created, in the reserved space"
    log.append([record("fits in the segment")])
    log.close()
    assert recovered_records(files, BOUNDED)[-1] == record("fits in the segment")


@pytest.mark.parametrize("is_prepared", [False, True])
def test_a_full_log_accepts_appends_again_once_segments_are_released(is_prepared: bool) -> None:
    files, log, _ = filled(7, BOUNDED)
    if is_prepared:
        log.preallocate()
    with pytest.raises(ResourceExhausted):
        log.append([record(FULL)])
    log.release(2)
    log.append([record("again" + FULL)])
    assert log.oldest_segment == 2
    assert log.bytes_on_disk == log_bytes(files) <= BOUND
    with pytest.raises(ResourceExhausted):
        log.append([record(FULL)])
    log.close()
    assert recovered_records(files, BOUNDED) == [*map(record, full(7)[1:]), record("again" + FULL)]


def test_a_small_segment_is_created_first_to_free_space_for_a_large_batch() -> None:
    """The batch fits only after old segments are removed, which happens only when a new segment
    begins. A small segment triggers their removal."""
    files, log, _ = filled(7, BOUNDED)
    log.append([record("state", kind=STICKY)])
    log.release(7)
    log.append([record("y" * 4096)])
    assert log.segments == 3, "the one before, a small one, and the one of the batch"
    assert log.bytes_on_disk == log_bytes(files) <= BOUND
    log.close()
    state = record("state", kind=STICKY)
    assert recovered_records(files, BOUNDED) == [
        record(full(7)[6]),
        *[state] * 3,
        record("y" * 4096),
    ]


def test_disk_use_never_exceeds_the_bound_whatever_is_appended() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files, BOUNDED)
    refused = 0
    for number in range(400):
        size = (number * 977) % 4000
        try:
            log.append([record("x" * size, kind=STICKY if number % 50 == 0 else 1)])
        except ResourceExhausted:
            refused += 1
            log.release(max(log.active_segment - number % 3, 1))
        if number % 5 == 0:
            log.preallocate()
        assert log.bytes_on_disk == log_bytes(files) <= BOUND
    assert 10 < refused < 300
    assert log.active_segment > 40


def test_released_segments_are_removed_even_if_the_bound_is_below_current_use() -> None:
    files, log, _ = filled(12, OPTIONS)
    log.close()
    log, _ = open_log(files, BOUNDED)
    with pytest.raises(ResourceExhausted):
        log.append([record(FULL)])
    log.release(12)
    log.append([record(FULL)])
    assert log.bytes_on_disk == log_bytes(files) <= BOUND


def test_a_bound_too_low_for_the_largest_batch_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="disk_bytes_max cannot be 8191"):
        CommitLogOptions(
            segment_bytes=1024,
            payload_bytes_max=4096,
            batch_bytes_max=5 * 1024,
            disk_bytes_max=BOUND - 1,
        )


# A full disk


@pytest.mark.parametrize("operation", ["create", "allocate", "sync"])
def test_on_a_full_disk_a_small_segment_allows_removing_released_ones(operation: str) -> None:
    files, log, _ = filled(4)
    log.release(4)
    files.fail(operation, errno.ENOSPC)
    log.append([record(FULL)])
    assert (log.oldest_segment, log.active_segment) == (4, 6)
    assert log.bytes_on_disk == log_bytes(files)
    log.close()
    assert recovered_records(files) == [record(full(4)[3]), record(FULL)]


def test_on_a_full_disk_a_spare_lasts_for_one_more_segment() -> None:
    files, log, _ = filled(2)
    log.preallocate()
    files.capacity_bytes = log_bytes(files)
    log.append([record(FULL)])
    with pytest.raises(ResourceExhausted):
        log.append([record(FULL)])
    log.release(2)
    with pytest.raises(ResourceExhausted):
        log.append([record(FULL)])
    files.capacity_bytes += 200
    log.append([record(FULL)])
    assert log.oldest_segment == 2
    assert log.bytes_on_disk == log_bytes(files)


# A log that must exist


def test_a_log_that_must_exist_and_does_not_is_corruption() -> None:
    files = MemoryFileSystem()
    with pytest.raises(CorruptionError, match="the commit log is gone"):
        CommitLog.open(files, FOLDER, OPTIONS, RecordCollector(), must_exist=True)
    assert log_files(files) == []
    open_log(files)[0].close()
    CommitLog.open(files, FOLDER, OPTIONS, RecordCollector(), must_exist=True).close()


def test_reclaim_space_removes_released_segments_immediately() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files, STICKY_OPTIONS)
    log.append([record("state", kind=STICKY)])
    for number in range(5):
        log.append([record(f"{number}" * 900)])
    log.append([record("waits")])
    active = log.active_segment
    log.reclaim_space()
    assert (log.segments, log.active_segment) == (active, active), "nothing was released"
    log.release(active)
    log.reclaim_space()
    log.reclaim_space()
    assert (log.segments, log.active_segment) == (2, active + 1), "once"
    assert log.spares == 1
    log.append([record("on")])
    assert log.bytes_on_disk == log_bytes(files)
    files.crash()
    texts = [each.payload.decode()[:5] for each in recovered_records(files, STICKY_OPTIONS)]
    assert texts[-2:] == ["state", "on"]
    assert "waits" in texts
    assert "00000" not in texts


@pytest.mark.parametrize("operation", ["create", "allocate", "write", "sync"])
def test_reclaim_space_on_a_full_disk_removes_nothing_and_can_be_retried(operation: str) -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("x" * 900)])
    log.append([record("y" * 900)])
    log.release(2)
    files.fail(operation, errno.ENOSPC)
    log.reclaim_space()
    assert log.segments == 2
    log.reclaim_space()
    assert log.segments == 2
    assert log.oldest_segment == 2


def test_a_retired_log_keeps_no_released_record_in_a_spare() -> None:
    files, log, _ = filled(3)
    log.release(3)
    log.append([record(FULL)])

    def has_released_records() -> bool:
        contents = [files.contents(f"{FOLDER}/{name}") for name in log_files(files)]
        return any(text.encode() in each for text in full(2) for each in contents)

    assert has_released_records()
    log.retire_files(ends_segment=False)
    assert not has_released_records()
    assert log.bytes_on_disk == log_bytes(files)


@pytest.mark.parametrize("operation", ["create", "allocate", "write", "sync"])
def test_a_full_disk_only_postpones_the_end_of_an_old_segment(operation: str) -> None:
    files, log, _ = filled(2)
    files.fail(operation, errno.ENOSPC)
    log.retire_files(ends_segment=True)
    assert (log.active_segment, log.bytes_on_disk) == (2, log_bytes(files))
    log.retire_files(ends_segment=True)
    assert log.active_segment == 3
    log.append([record("on")])
    files.crash()
    assert recovered_records(files) == [*map(record, [*full(2), "on"])]


def test_a_new_log_uses_little_disk_space() -> None:
    options = replace(OPTIONS, segment_bytes=64 << 20, batch_bytes_max=4 << 20)
    log, _ = open_log(MemoryFileSystem(), options)
    log.append([record("first")])
    assert log.bytes_on_disk == 8 << 20
    while log.active_segment == 1:
        log.append([record("x" * 900)] * 2000)
    assert log.bytes_on_disk > 64 << 20
