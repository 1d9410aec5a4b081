"""Disks that fail, and disks that are full."""

import contextlib
import errno
from pathlib import Path
from random import Random

import pytest

from kvstore.errors import Outcome, ResourceExhausted
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.commitlog.commit_log import CommitLog, CommitLogFailed, CommitLogOptions
from kvstore.server.commitlog.log_format import LogRecord
from kvstore.system.real import SystemFileSystem
from tests.commitlog.support import (
    FOLDER,
    OPTIONS,
    STICKY,
    STICKY_OPTIONS,
    RecordCollector,
    flip_bit,
    log_files,
    open_log,
    path_of,
    record,
    recovered_records,
    write_log,
)
from tests.support.limits import descriptors_left

LARGE = [record("x" * 900)]
"""A batch so large that two of them do not fit in one segment."""


@pytest.mark.parametrize(
    ("operation", "error"), [("write", errno.EIO), ("sync", errno.EIO), ("sync", errno.ENOSPC)]
)
def test_after_a_failed_write_or_sync_every_append_fails_at_once(
    operation: str, error: int
) -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    (position,) = log.append([record("before")])
    files.fail(operation, error)
    with pytest.raises(CommitLogFailed, match="failed") as failure:
        log.append([record("fails")])
    assert failure.value.outcome is Outcome.UNKNOWN
    assert isinstance(failure.value.__cause__, OSError)
    before = files.operations
    with pytest.raises(CommitLogFailed, match="accepts no more"):
        log.append([record("after")])
    with pytest.raises(CommitLogFailed, match="accepts no more"):
        log.append([])
    log.close()
    assert files.operations == before, "nothing was retried, not even by close"
    assert recovered_records(files)[:1] == [record("before")]
    assert position.segment == 1


def test_a_failed_log_can_still_be_read() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    (position,) = log.append([record("before")])
    files.fail("sync")
    with pytest.raises(CommitLogFailed):
        log.append([record("fails")])
    assert log.read(position) == b"before"


@pytest.mark.parametrize(
    "operation", ["create", "allocate", "write", "sync", "rename", "sync_folder"]
)
def test_a_failure_to_create_a_segment_fails_the_log(operation: str) -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append(LARGE)
    files.fail(operation)
    with pytest.raises(CommitLogFailed):
        log.append(LARGE)
    with pytest.raises(CommitLogFailed, match="accepts no more"):
        log.append([record("small")])
    files.crash()
    assert recovered_records(files) == LARGE


def test_recovery_makes_a_batch_durable_whose_sync_had_failed() -> None:
    """After a failed sync, the page cache still serves the unwritten bytes and considers them
    clean. Recovery finds them, so it must make them durable before anything relies on them."""
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("before")])
    files.fail("sync")
    with pytest.raises(CommitLogFailed):
        log.append([record("not known")])
    files.restart()
    log, records = open_log(files)
    assert records == [record("before"), record("not known")]
    files.crash()
    assert recovered_records(files) == records


def test_recovery_makes_the_unsynced_rename_of_a_segment_durable() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append(LARGE)
    files.fail("sync_folder")
    with pytest.raises(CommitLogFailed):
        log.append(LARGE)
    files.restart()
    log, _ = open_log(files)
    assert log.segments == 2
    log.append([record("in the second")])
    files.crash()
    assert recovered_records(files) == [*LARGE, record("in the second")]


@pytest.mark.parametrize("operation", ["create", "allocate", "write", "sync"])
def test_no_space_for_a_segment_refuses_the_append_and_the_log_stays_usable(operation: str) -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files, STICKY_OPTIONS)
    log.append([record("state", kind=STICKY), record("x" * 700)])
    log.append([record("waits")])
    for _ in range(2):
        files.fail(operation, errno.ENOSPC)
        with pytest.raises(ResourceExhausted, match="no space for a log segment of") as failure:
            log.append(LARGE)
        assert failure.value.outcome is Outcome.DEFINITE
    log.append([record("small")])
    assert log.segments == 1
    assert log_files(files) == ["0000000000000001.segment"]
    log.append(LARGE)
    files.crash()
    state = record("state", kind=STICKY)
    assert recovered_records(files, STICKY_OPTIONS) == [
        state,
        record("x" * 700),
        record("waits"),
        record("small"),
        state,
        *LARGE,
    ]


@pytest.mark.parametrize("number", [errno.EMFILE, errno.ENFILE, errno.EDQUOT, errno.EFBIG])
@pytest.mark.parametrize("operation", ["create", "rename"])
def test_a_temporary_resource_shortage_refuses_the_append_and_the_log_stays_usable(
    operation: str, number: int
) -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append(LARGE)
    files.fail(operation, number)
    with pytest.raises(ResourceExhausted):
        log.append(LARGE)
    assert bool(log.shortage) == (number in (errno.EMFILE, errno.ENFILE))
    log.append(LARGE)
    assert not log.shortage
    files.crash()
    assert recovered_records(files) == [*LARGE, *LARGE]


def test_a_file_system_that_turns_read_only_fails_the_log_with_advice() -> None:
    """Most file systems turn read-only after an error, and the last writes may be lost."""
    files = MemoryFileSystem()
    log, _ = open_log(files)
    files.fail("write", errno.EROFS)
    with pytest.raises(CommitLogFailed, match="make the file system writable again"):
        log.append([record("fails")])


def test_running_out_of_file_descriptors_refuses_a_new_segment_and_loses_nothing(
    tmp_path: Path,
) -> None:
    files, folder = SystemFileSystem(), str(tmp_path / "log")
    log = CommitLog.open(files, folder, OPTIONS, lambda _record, _position: None)
    (first, *_), (second, *_) = log.append(LARGE), log.append(LARGE)
    assert log.read(first) == LARGE[0].payload
    with descriptors_left(0):
        with pytest.raises(ResourceExhausted, match="ulimit -n"):
            log.append(LARGE)
        assert log.read(second) == LARGE[0].payload, "reuses the descriptor of the first"
    with descriptors_left(1):
        log.append(LARGE)  # its folder is open already
    log.close()
    records: list[LogRecord] = []
    CommitLog.open(files, folder, OPTIONS, lambda each, _position: records.append(each)).close()
    assert records == [*LARGE, *LARGE, *LARGE]


def test_a_full_disk_is_only_noticed_when_a_segment_is_made() -> None:
    """A segment's space is preallocated, so whatever fits in the segment fits on the disk."""
    files = MemoryFileSystem(capacity_bytes=OPTIONS.segment_bytes + 100)
    log, _ = open_log(files)
    large = [record("x" * 850)]
    log.append(large)
    with pytest.raises(ResourceExhausted):
        log.append(large)
    log.append([record("fits")])
    files.capacity_bytes = None
    log.append(large)
    assert recovered_records(files) == [*large, record("fits"), *large]


def test_a_write_that_runs_out_of_space_leaves_the_log_unchanged() -> None:
    """On file systems without preallocation, space runs out in the middle of a batch."""
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("before")])
    log.append([record("waits")])
    for _ in range(2):  # the second goes to a new segment
        files.fail("write", errno.ENOSPC)
        with pytest.raises(ResourceExhausted, match="no space") as failure:
            log.append([record("a"), record("b")])
        assert failure.value.outcome is Outcome.DEFINITE
        assert log.bytes_on_disk == sum(
            len(files.contents(f"{FOLDER}/{name}")) for name in log_files(files)
        )
    files.capacity_bytes = files.used_bytes
    with pytest.raises(ResourceExhausted):
        log.append([record("c")])
    files.capacity_bytes = None
    log.append([record("c"), record("d")])
    files.crash()
    assert recovered_records(files) == [record(text) for text in ("before", "waits", "c", "d")]


@pytest.mark.parametrize("seed", range(200))
def test_a_partial_batch_from_a_full_disk_never_mixes_with_a_later_batch(seed: int) -> None:
    """The two batches have the same number, offset and lengths, but different records."""
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("before")])
    files.fail("write", errno.ENOSPC)
    with pytest.raises(ResourceExhausted):
        log.append([record(f"lost {n}") for n in range(4)])
    files.fail("sync", after=seed % 3)
    with contextlib.suppress(CommitLogFailed):
        log.append([record(f"kept {n}") for n in range(4)])
    files.crash(Random(seed))
    assert recovered_records(files) in (
        [record("before")],
        [record("before"), *(record(f"kept {n}") for n in range(4))],
    )


SHORT_OPTIONS = CommitLogOptions(segment_bytes=1 << 18, sticky_kinds=frozenset({STICKY}))


def test_a_short_segment_is_created_if_a_full_size_one_does_not_fit() -> None:
    """Votes must remain writable, and after a truncation the next batch needs a new segment."""
    files = MemoryFileSystem()
    log, _ = open_log(files, SHORT_OPTIONS)
    log.append([record("vote 1", kind=STICKY)])
    files.capacity_bytes = files.used_bytes + (1 << 16) + 1024
    files.fail("write", errno.ENOSPC)
    with pytest.raises(ResourceExhausted):
        log.append([record("vote 2", kind=STICKY)])
    files.capacity_bytes = files.used_bytes + (1 << 16) + 1024
    log.append([record("vote 2", kind=STICKY)])
    for _ in range(100):
        log.append([record("vote 3", kind=STICKY)])
    assert log.segments == 2
    with pytest.raises(ResourceExhausted):
        log.append([record("x" * (1 << 16))])
    files.crash()
    assert recovered_records(files, SHORT_OPTIONS)[-1] == record("vote 3", kind=STICKY)


def has_space(log: CommitLog) -> bool:
    return log.has_space


def test_has_space_turns_false_before_the_log_runs_out_of_space() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    assert has_space(log)
    log.append([record("x" * 600)])
    assert not has_space(log), "more than half of the segment is used, and no other is ready"
    files.capacity_bytes = files.used_bytes
    log.preallocate()
    assert not has_space(log)
    log.append([record("vote")])
    files.capacity_bytes = None
    log.preallocate()
    assert has_space(log)


def test_a_torn_tail_is_truncated_even_on_a_full_disk() -> None:
    files, positions = write_log([record("a")], [record("torn")])
    flip_bit(files, path_of(1), 8 * positions[1][0].offset)
    files.capacity_bytes = OPTIONS.segment_bytes
    log, records = open_log(files)
    assert records == [record("a")]
    with pytest.raises(ResourceExhausted):
        log.append([record("b")])
    files.capacity_bytes = None
    log.append([record("b")])
    assert recovered_records(files) == [record("a"), record("b")]


def test_creating_a_log_on_a_full_disk_raises_resource_exhausted() -> None:
    with pytest.raises(ResourceExhausted):
        open_log(MemoryFileSystem(capacity_bytes=100))


@pytest.mark.parametrize("operation", ["write", "sync", "sync_folder", "read"])
def test_recovery_on_a_failing_disk_fails_and_the_next_one_finds_everything(operation: str) -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append([record("a")])
    log.close()
    files.restart()
    files.fail(operation)
    with pytest.raises(OSError, match="Input/output error"):
        CommitLog.open(files, FOLDER, OPTIONS, RecordCollector())
    files.crash()
    assert recovered_records(files) == [record("a")]
