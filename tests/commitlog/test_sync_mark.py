"""The sync mark, a file beside the log, distinguishes corrupt last batches from torn writes."""

import contextlib
import errno
from random import Random

import pytest

from kvstore.errors import CorruptionError
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.commitlog.commit_log import CommitLog, CommitLogFailed
from kvstore.server.commitlog.sync_mark import MARK_NAME, decode_mark, encode_mark, read_mark
from tests.commitlog.support import (
    FOLDER,
    OPTIONS,
    STICKY,
    STICKY_OPTIONS,
    RecordCollector,
    delete_sync_mark,
    flip_bit,
    frame_end,
    open_log,
    path_of,
    record,
    recovered_records,
)

MARK = f"{FOLDER}/{MARK_NAME}"
BATCHES = [[record(f"{number}" * 10), record(f"{number}" * 20, 2)] for number in range(4)]


def killed_log() -> tuple[MemoryFileSystem, int, int]:
    """Returns the files of a log whose process was killed, and its last batch's start and end."""
    files = MemoryFileSystem()
    log, _ = open_log(files)
    for batch in BATCHES[:-1]:
        log.append(batch)
    positions = log.append(BATCHES[-1])
    files.restart()
    return files, positions[0].offset, frame_end(positions[-1])


def is_refused(files: MemoryFileSystem) -> bool:
    try:
        recovered_records(files)
    except CorruptionError as problem:
        return "had been on stable storage up to batch 4" in str(problem)
    return False


def test_every_flipped_bit_in_the_last_batch_is_corruption() -> None:
    files, begins, ends = killed_log()
    harmless = 0
    for bit in range(8 * begins, 8 * ends):
        twin = files.copy()
        flip_bit(twin, path_of(1), bit)
        if not is_refused(twin):
            harmless += 1
            assert recovered_records(twin) == [each for batch in BATCHES for each in batch]
    assert harmless == 8 * 10, "only padding: 6 and 4 bytes"


def test_a_truncation_anywhere_in_the_synced_batches_is_corruption() -> None:
    files, _, ends = killed_log()
    content = files.contents(path_of(1))
    for length in range(60, ends - 4):
        twin = files.copy()
        twin.replace(path_of(1), content[:length])
        assert is_refused(twin), length


def test_zeros_in_place_of_the_last_batch_are_corruption() -> None:
    files, begins, ends = killed_log()
    content = bytearray(files.contents(path_of(1)))
    content[begins:ends] = bytes(ends - begins)
    files.replace(path_of(1), bytes(content))
    assert is_refused(files)


def test_an_unsynced_batch_may_be_torn() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    positions = [log.append(batch) for batch in BATCHES[:-1]]
    files.fail("sync")
    with pytest.raises(CommitLogFailed):
        log.append(BATCHES[-1])
    files.restart()
    flip_bit(files, path_of(1), 8 * frame_end(positions[-1][-1]))
    assert recovered_records(files) == [each for batch in BATCHES[:-1] for each in batch]


def test_a_corrupt_sync_mark_does_not_affect_the_log() -> None:
    """A corrupt mark proves nothing, and recovery rewrites it."""
    files, _, _ = killed_log()
    for bit in range(8 * len(files.contents(MARK))):
        twin = files.copy()
        flip_bit(twin, MARK, bit)
        assert read_mark(twin, FOLDER) == 0
        log, records = open_log(twin)
        assert records == [each for batch in BATCHES for each in batch]
        assert read_mark(twin, FOLDER) == 4
        log.append([record("on")])
        assert read_mark(twin, FOLDER) == 5


@pytest.mark.parametrize("content", [b"", b"kvsm", encode_mark(9) + b"x", bytes(16)])
def test_an_invalid_sync_mark_decodes_to_zero(content: bytes) -> None:
    assert decode_mark(content) == 0
    assert decode_mark(encode_mark(9)) == 9


def test_recovery_recreates_a_lost_sync_mark() -> None:
    files, _, _ = killed_log()
    delete_sync_mark(files)
    open_log(files)
    assert read_mark(files, FOLDER) == 4


def test_the_loss_of_the_newest_segment_is_detected_without_a_seal() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files, STICKY_OPTIONS)
    log.append([record("state", kind=STICKY)])
    (last,) = log.append([record("x" * 700)])
    log.append([record("y" * 700)])
    assert log.active_segment == 2
    files.restart()
    files.remove(path_of(2))
    content = bytearray(files.contents(path_of(1)))
    seal = frame_end(last)
    content[seal : seal + 32] = bytes(32)
    files.replace(path_of(1), bytes(content))
    with pytest.raises(CorruptionError, match="up to batch 4, as the file synced shows"):
        open_log(files, STICKY_OPTIONS)


def test_the_loss_of_all_segments_is_detected() -> None:
    files, _, _ = killed_log()
    files.remove(path_of(1))
    with pytest.raises(CorruptionError, match="the commit log is gone"):
        CommitLog.open(files, FOLDER, OPTIONS, RecordCollector())


def test_the_sync_mark_is_never_ahead_of_the_synced_batches() -> None:
    """Whatever a power loss leaves of the mark, a torn write is never reported as corruption."""
    for seed in range(300):
        random = Random(seed)
        files = MemoryFileSystem()
        log, _ = open_log(files)
        files.fail_all_after(random.randrange(40))
        with contextlib.suppress(CommitLogFailed):
            for number in range(12):
                text = f"{number}" * random.randrange(1, 120)
                log.append([record(text)])
        files.crash(random)
        log, _ = open_log(files)
        log.append([record("on")])


def test_no_space_for_the_sync_mark_does_not_fail_the_log() -> None:
    files = MemoryFileSystem()
    log, _ = open_log(files)
    log.append(BATCHES[0])
    files.fail("write", errno.ENOSPC, after=1)
    log.append(BATCHES[1])
    assert read_mark(files, FOLDER) == 0, "half of it was written"
    log.append(BATCHES[2])
    assert read_mark(files, FOLDER) == 3
    log.close()
    delete_sync_mark(files)
    files.fail("create", errno.ENOSPC)
    again, records = open_log(files)
    assert len(records) == 6
    again.append(BATCHES[3])
