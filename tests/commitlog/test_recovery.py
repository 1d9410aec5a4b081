"""Recovery of the commit log: torn tails, corruption, and missing or foreign files."""

import re
from collections import Counter

import pytest

from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.commitlog.commit_log import CommitLog, CommitLogOptions, LogPosition, LogRecord
from kvstore.server.commitlog.file_names import spare_name
from kvstore.server.commitlog.log_format import (
    FRAME_HEADER_BYTES,
    SegmentHeader,
    crc32c,
    decode_segment_header,
    encode_batch,
    encode_segment_header,
    frame_bytes,
)
from tests.commitlog.support import (
    FOLDER,
    HEADER_END,
    OPTIONS,
    SEAL_BYTES,
    RecordCollector,
    delete_sync_mark,
    flip_bit,
    frame_end,
    log_files,
    open_log,
    path_of,
    record,
    recovered_records,
    write_log,
)

BATCHES = [
    [record("first")],
    [record("second"), record("third" * 4, group=2)],
    [record("fourth")],
    [record("fifth" * 3), record(""), record("seventh")],
]


def records_of(batches: list[list[LogRecord]]) -> list[LogRecord]:
    return [each for batch in batches for each in batch]


def header_of(files: MemoryFileSystem, segment: int) -> SegmentHeader:
    path = path_of(segment)
    return decode_segment_header(files.contents(path), path, segment)


def check_recovers_and_appends(files: MemoryFileSystem, before: list[LogRecord]) -> None:
    """Checks that recovery finds `before`, and that a later append survives further crashes."""
    log, records = open_log(files)
    assert records == before
    log.append([record("afterwards")])
    files.crash()
    for _ in range(2):
        log, records = open_log(files)
        assert records == [*before, record("afterwards")]
        assert log.recovery.cut is None
        files.crash()


# Torn tails


@pytest.mark.parametrize("filled", [False, True], ids=["file cut", "zeros instead"])
def test_a_log_truncated_at_any_byte_of_its_last_three_records_keeps_its_complete_batches(
    filled: bool,
) -> None:
    batches = [*BATCHES[:2], [record("alone")], [record("a" * 9)], [record("b"), record("c" * 30)]]
    files, positions = write_log(*batches)
    content = files.contents(path_of(1))
    whole = [
        max(each.offset + FRAME_HEADER_BYTES + each.length for each in batch) for batch in positions
    ]
    last_three = [position for batch in positions for position in batch][-3:]
    outcomes: Counter[int] = Counter()
    for cut in range(last_three[0].offset, frame_end(last_three[-1])):
        kept = content[:cut]
        files.replace(path_of(1), kept + bytes(len(content) - cut) if filled else kept)
        survivors = sum(end <= cut for end in whole)
        assert recovered_records(files) == records_of(batches[:survivors]), f"cut at {cut}"
        outcomes[survivors] += 1
    # The payload of the fourth batch ends 7 bytes of padding before its frame does.
    assert outcomes == {3: 32 + 9, 4: 7 + 40 + 62, 5: 2}


@pytest.mark.parametrize("filled", [False, True], ids=["file cut", "zeros instead"])
def test_a_log_accepts_appends_after_any_truncation_of_its_last_batch(filled: bool) -> None:
    files, positions = write_log(*BATCHES)
    content = files.contents(path_of(1))
    start = positions[3][0].offset
    for cut in range(start, frame_end(positions[3][-1]), 3):
        files, _ = write_log(*BATCHES)
        files.replace(path_of(1), content[:cut] + (bytes(len(content) - cut) if filled else b""))
        check_recovers_and_appends(files, records_of(BATCHES[:3]))


def test_a_torn_tail_is_truncated_and_reported() -> None:
    files, positions = write_log(*BATCHES)
    last = positions[3][0]
    flip_bit(files, path_of(1), 8 * (last.offset + FRAME_HEADER_BYTES))
    log, records = open_log(files)
    assert records == records_of(BATCHES[:3])
    assert log.recovery.records == 4
    assert log.recovery.segments == 1
    assert log.recovery.cut is not None
    assert log.recovery.cut.file == path_of(1)
    assert log.recovery.cut.offset == last.offset
    end = positions[3][2].offset + FRAME_HEADER_BYTES + positions[3][2].length
    assert log.recovery.cut.bytes_cut == end - last.offset


def test_truncation_frees_the_torn_space_and_the_log_continues_in_a_new_segment() -> None:
    files, positions = write_log(*BATCHES)
    flip_bit(files, path_of(1), 8 * positions[3][0].offset)
    log, _ = open_log(files)
    left = positions[3][0].offset + SEAL_BYTES
    assert (log.segments, log.bytes_on_disk) == (1, left)
    assert files.contents(path_of(1))[positions[3][0].offset :] == bytes(SEAL_BYTES)
    assert log.append([record("a")]) == [LogPosition(2, HEADER_END, 1)]
    assert log.bytes_on_disk == left + OPTIONS.segment_bytes
    assert header_of(files, 2).first_batch == 4


def test_a_truncation_that_a_crash_undoes_is_repeated() -> None:
    """The truncation never reaches the disk: the same tail is there at the next start."""
    files, positions = write_log(*BATCHES)
    flip_bit(files, path_of(1), 8 * positions[3][0].offset)
    for _ in range(3):
        log, records = open_log(files)
        assert records == records_of(BATCHES[:3])
        assert log.recovery.cut is not None
        files.crash()
    check_recovers_and_appends(files, records_of(BATCHES[:3]))


def test_a_batch_is_recovered_completely_or_not_at_all() -> None:
    """The first two frames are valid and the last is torn, so all three are truncated."""
    files, positions = write_log(*BATCHES)
    flip_bit(files, path_of(1), 8 * positions[3][2].offset)
    assert recovered_records(files) == records_of(BATCHES[:3])


def test_a_tail_of_garbage_without_a_frame_is_truncated() -> None:
    files, positions = write_log(*BATCHES)
    content = bytearray(files.contents(path_of(1)))
    content[-100:] = b"rubbish!  " * 10
    files.replace(path_of(1), bytes(content))
    log, records = open_log(files)
    assert records == records_of(BATCHES)
    assert log.recovery.cut is not None
    assert log.recovery.cut.offset == frame_end(positions[3][2])
    assert log.recovery.cut.bytes_cut == len(content) - frame_end(positions[3][2])


# Truncation is permanent


def test_a_truncated_batch_stays_gone_even_if_its_bytes_reappear() -> None:
    """The torn segment has its old bytes again, but the new segment takes precedence."""
    files, positions = write_log(*BATCHES)
    path = path_of(1)
    whole = files.contents(path)
    flip_bit(files, path, 8 * positions[3][2].offset)
    log, _ = open_log(files)
    log.append([record("instead")])
    log.close()
    files.replace(path, whole)
    assert recovered_records(files) == [*records_of(BATCHES[:3]), record("instead")]


def test_a_recovery_that_truncates_can_be_interrupted_at_any_operation() -> None:
    files, positions = write_log(*BATCHES)
    flip_bit(files, path_of(1), 8 * positions[3][0].offset)
    total = count_recovery_operations(files.copy())
    assert total == 7, (
        "1 folder sync, 2 to write and sync the last batch, 2 to truncate, 2 for the sync mark"
    )
    for point in range(total):
        twin = files.copy()
        twin.fail_all_after(point)
        with pytest.raises(OSError, match="Input/output error"):
            CommitLog.open(twin, FOLDER, OPTIONS, RecordCollector())
        twin.crash()
        check_recovers_and_appends(twin, records_of(BATCHES[:3]))


def count_recovery_operations(files: MemoryFileSystem) -> int:
    before = files.operations
    open_log(files)
    return files.operations - before


def test_recovery_leaves_an_intact_log_unchanged() -> None:
    files, _ = write_log(*BATCHES)
    before = files.contents(path_of(1))
    log, _ = open_log(files)
    log.close()
    assert log_files(files) == ["0000000000000001.segment"]
    assert files.contents(path_of(1)) == before


# Damage


def outcome_of(files: MemoryFileSystem) -> tuple[str, list[LogRecord]]:
    """Returns the outcome of recovery ("whole", "cut" or "corrupt"), and the replayed records."""
    visited = RecordCollector()
    try:
        log = CommitLog.open(files.copy(), FOLDER, OPTIONS, visited)
    except CorruptionError as problem:
        named = re.search(r"\.segment: (the file is missing|.*byte \d+)", str(problem)) is not None
        return ("corrupt" if named else str(problem)), visited.records
    return ("cut" if log.recovery.cut else "whole"), visited.records


def is_padding(byte: int, positions: list[LogPosition]) -> bool:
    return any(
        each.offset + FRAME_HEADER_BYTES + each.length <= byte < frame_end(each)
        for each in positions
    )


OUTCOMES = {
    # where the bit is                      the outcome of recovery, and how many batches it replays
    "segment header": ("corrupt", 0),
    "header or payload in batch 1": ("corrupt", 0),
    "header or payload in batch 2": ("corrupt", 1),
    "header or payload in batch 3": ("corrupt", 2),
    "header or payload in batch 4": ("cut", 3),
    "padding": ("whole", 4),
    "zeros behind batch 4": ("cut", 4),
}


def region_of(byte: int, positions: list[list[LogPosition]]) -> str:
    if byte < HEADER_END:
        return "segment header"
    if is_padding(byte, [each for batch in positions for each in batch]):
        return "padding"
    for number, batch in enumerate(positions, 1):
        if byte < frame_end(batch[-1]):
            return f"header or payload in batch {number}"
    return f"zeros behind batch {len(positions)}"


def test_every_flipped_bit_of_a_log_has_the_right_outcome() -> None:
    files, positions = write_log(*BATCHES)
    met: Counter[str] = Counter()
    for bit in range(8 * OPTIONS.segment_bytes):
        flip_bit(files, path_of(1), bit)
        outcome, records = outcome_of(files)
        flip_bit(files, path_of(1), bit)
        place = region_of(bit // 8, positions)
        expected, batches = OUTCOMES[place]
        assert (outcome, records) == (expected, records_of(BATCHES[:batches])), f"bit {bit}"
        met[place] += 1
    assert met.keys() == OUTCOMES.keys()


def test_every_flipped_bit_before_a_later_segment_is_corruption_or_harmless() -> None:
    batches = [[record("a" * 100)], [record("b" * 98)], [record("c" * 90)]]
    options = CommitLogOptions(
        segment_bytes=336 + SEAL_BYTES, payload_bytes_max=4096, batch_bytes_max=16384, salt=1
    )
    files, positions = write_log(*batches, options=options)
    assert [each.segment for batch in positions for each in batch] == [1, 1, 2]
    end = frame_end(positions[1][0])
    for bit in range(8 * (336 + SEAL_BYTES)):
        byte = bit // 8
        flip_bit(files, path_of(1), bit)
        outcome, records = outcome_of(files)
        flip_bit(files, path_of(1), bit)
        if byte >= end or is_padding(byte, [positions[0][0], positions[1][0]]):
            assert (outcome, records) == ("whole", records_of(batches)), f"bit {bit}"
        else:
            assert outcome == "corrupt", f"bit {bit}"
            assert records == records_of(batches)[: len(records)]


def test_corruption_before_the_tail_is_reported_with_file_and_offset_and_not_truncated() -> None:
    files, positions = write_log(*BATCHES)
    bad = positions[1][1].offset
    flip_bit(files, path_of(1), 8 * (bad + FRAME_HEADER_BYTES + 3))
    before = files.contents(path_of(1))
    with pytest.raises(CorruptionError, match=rf"0001\.segment: damage at byte {bad}: batch 2"):
        open_log(files)
    assert files.contents(path_of(1)) == before


def test_a_batch_of_zeros_before_a_later_one_is_corruption() -> None:
    files, positions = write_log(*BATCHES)
    content = bytearray(files.contents(path_of(1)))
    start, end = positions[2][0].offset, frame_end(positions[2][0])
    content[start:end] = bytes(end - start)
    files.replace(path_of(1), bytes(content))
    with pytest.raises(CorruptionError, match=f"damage at byte {start}: batch 3"):
        open_log(files)


def test_the_frame_header_of_a_torn_later_batch_proves_corruption() -> None:
    """Two batches are damaged. The later one may be torn, but it began after the earlier sync."""
    files, positions = write_log(*BATCHES)
    flip_bit(files, path_of(1), 8 * positions[2][0].offset)
    for torn in positions[3]:
        if torn.length:
            flip_bit(files, path_of(1), 8 * (torn.offset + FRAME_HEADER_BYTES))
    with pytest.raises(CorruptionError, match="had been on stable storage"):
        open_log(files)


def test_a_later_batch_is_found_far_beyond_the_corruption() -> None:
    """The batch lies beyond the first chunk that is read, or across a chunk boundary."""
    options = CommitLogOptions(segment_bytes=5 << 20)
    for length in ((1 << 20) - 8 * step for step in range(8)):
        files, positions = write_log(
            [record("a")], [record("x" * length)], [record("b")], options=options
        )
        flip_bit(files, path_of(1), 8 * positions[1][0].offset)
        with pytest.raises(CorruptionError, match="batch 2"):
            open_log(files, options)


def test_a_value_that_looks_like_a_later_batch_is_not_mistaken_for_one() -> None:
    """Log bytes inside a record, from a log with another salt: only the log's own frames count."""
    files, positions = write_log(BATCHES[0])
    offset = frame_end(positions[0][0]) + FRAME_HEADER_BYTES
    foreign = SegmentHeader(1, 1, 1, salt=OPTIONS.salt + 1, payload_bytes_max=4096)
    for header, outcome in ((foreign, "cut"), (header_of(files, 1), "corrupt")):
        fake = b"".join(encode_batch(header, offset, 3, [record("fake")])[0])
        twin = files.copy()
        log, _ = open_log(twin)
        (torn,) = log.append([LogRecord(1, 1, fake)])
        assert torn.offset + FRAME_HEADER_BYTES == offset
        log.close()
        delete_sync_mark(twin)
        flip_bit(twin, path_of(1), 8 * torn.offset)
        assert outcome_of(twin)[0] == outcome, "only the fake with the right salt counts"


# Segments


def three_segments() -> MemoryFileSystem:
    files, _ = write_log(*[[record(letter * 900)] for letter in "abc"])
    return files


@pytest.mark.parametrize("segment", [1, 2])
def test_a_missing_segment_is_named_in_the_error(segment: int) -> None:
    files = three_segments()
    files.remove(path_of(segment))
    with pytest.raises(CorruptionError, match=f"{path_of(segment)}: the file is missing"):
        open_log(files)


def test_segments_before_the_oldest_that_the_last_header_names_are_ignored() -> None:
    files = three_segments()
    header = header_of(files, 3)
    content = files.contents(path_of(3))
    later = SegmentHeader(3, 2, header.first_batch, header.salt, header.payload_bytes_max)
    files.replace(path_of(3), encode_segment_header(later) + content[HEADER_END:])
    assert recovered_records(files) == [record("b" * 900), record("c" * 900)]
    files.remove(path_of(1))
    assert recovered_records(files) == [record("b" * 900), record("c" * 900)]
    files.remove(path_of(2))
    with pytest.raises(CorruptionError, match="missing"):
        open_log(files)


def test_a_renamed_segment_is_detected() -> None:
    files = three_segments()
    files.replace(path_of(2), files.contents(path_of(1)))
    with pytest.raises(CorruptionError, match="is of segment 1: the file was renamed"):
        open_log(files)


@pytest.mark.parametrize("segment", [1, 2, 3])
@pytest.mark.parametrize(
    ("content", "error"),
    [
        (b"", "cut short"),
        (b"kvstolog", "cut short"),
        (bytes(1024), "not a commit log segment"),
        (b"kvstolog" + bytes(1016), "header at byte 0 is damaged"),
    ],
)
def test_a_damaged_segment_header_is_corruption(segment: int, content: bytes, error: str) -> None:
    """Even in the last segment: a segment is renamed into place only after its header is synced."""
    files = three_segments()
    files.replace(path_of(segment), content)
    with pytest.raises(CorruptionError, match=f"{path_of(segment)}: .*{error}"):
        open_log(files)


@pytest.mark.parametrize("content", [b"", b"kvsto", bytes(1024), b"\xff" * 2000])
def test_a_partly_created_segment_is_deleted(content: bytes) -> None:
    files = three_segments()
    unfinished = f"{FOLDER}/{spare_name(4)}"
    files.put(unfinished, content)
    check_recovers_and_appends(files, [record(letter * 900) for letter in "abc"])
    assert not files.exists(unfinished)


def as_newer_format(files: MemoryFileSystem) -> bytes:
    """Changes the header of segment 1 to format 2, and returns the file's new contents."""
    content = files.contents(path_of(1))
    newer = content[:8] + bytes(4) + b"\x02" + content[13:HEADER_END]
    newer = newer[:8] + crc32c(newer).to_bytes(4, "little") + newer[12:] + content[HEADER_END:]
    files.replace(path_of(1), newer)
    return newer


def test_a_newer_format_is_refused_and_nothing_is_touched() -> None:
    files, _ = write_log([record("a")])
    newer = as_newer_format(files)
    with pytest.raises(ConfigurationError, match="commit log format 2"):
        open_log(files)
    assert files.contents(path_of(1)) == newer


def test_batches_missing_at_a_segments_end_are_corruption() -> None:
    """Segment 1 ends at a batch boundary, so only the next segment shows that one is missing."""
    files, positions = write_log([record("a")], [record("b" * 400)], [record("c" * 900)])
    assert positions[2][0].segment == 2
    files.replace(path_of(1), files.contents(path_of(1))[: positions[1][0].offset])
    with pytest.raises(CorruptionError, match=f"damage at byte {positions[1][0].offset}: batch 2"):
        open_log(files)


def test_an_exception_of_the_visitor_propagates() -> None:
    files, _ = write_log(*BATCHES)

    def refuse(record: LogRecord, position: LogPosition) -> None:
        raise RuntimeError("not mine")

    with pytest.raises(RuntimeError, match="not mine"):
        CommitLog.open(files, FOLDER, OPTIONS, refuse)


def test_large_records_are_recovered_across_read_chunks() -> None:
    options = CommitLogOptions(segment_bytes=8 << 20)
    sizes = [0, 1, (1 << 20) - 33, 1 << 20, (1 << 20) + 1, 3 << 20, 5]
    batch = [LogRecord(1, 1, bytes([index]) * size) for index, size in enumerate(sizes)]
    files, _ = write_log(batch, batch[::-1], options=options)
    log, records = open_log(files, options)
    assert log.segments == 2
    assert records == [*batch, *batch[::-1]]
    assert sum(frame_bytes(size) for size in sizes) < options.segment_bytes
