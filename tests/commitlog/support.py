"""Shared helpers for the tests of the commit log."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.commitlog.commit_log import CommitLog, CommitLogOptions, LogPosition, LogRecord
from kvstore.server.commitlog.file_names import segment_name
from kvstore.server.commitlog.log_format import (
    FRAME_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    frame_bytes,
)
from kvstore.server.commitlog.sync_mark import MARK_NAME

FOLDER = "/log"
STICKY = 2
OPTIONS = CommitLogOptions(
    segment_bytes=1024,
    payload_bytes_max=4096,
    batch_bytes_max=16384,
    salt=0x5EED,
)
STICKY_OPTIONS = CommitLogOptions(
    segment_bytes=1024,
    payload_bytes_max=4096,
    batch_bytes_max=16384,
    sticky_kinds=frozenset({STICKY}),
    salt=0x5EED,
)


@dataclass
class RecordCollector:
    """Collects the records that a log replays when it is opened, and their positions."""

    records: list[LogRecord] = field(default_factory=list)
    positions: list[LogPosition] = field(default_factory=list)

    def __call__(self, record: LogRecord, position: LogPosition) -> None:
        self.records.append(record)
        self.positions.append(position)


def open_log(
    files: MemoryFileSystem, options: CommitLogOptions = OPTIONS
) -> tuple[CommitLog, list[LogRecord]]:
    """Opens the log, and returns it with the records that it recovered."""
    visited = RecordCollector()
    log = CommitLog.open(files, FOLDER, options, visited)
    return log, visited.records


def recovered_records(
    files: MemoryFileSystem, options: CommitLogOptions = OPTIONS
) -> list[LogRecord]:
    """Returns the records that recovery would find now, without changing the files."""
    log, records = open_log(files.copy(), options)
    log.close()
    return records


def write_without_sync(log: CommitLog, records: Sequence[LogRecord]) -> None:
    """Writes a batch without syncing it, like an append that a power loss interrupts."""
    log._active().append(records, log._next_batch)


def record(text: str, group: int = 1, kind: int = 1) -> LogRecord:
    return LogRecord(group, kind, text.encode())


def path_of(segment: int) -> str:
    return f"{FOLDER}/{segment_name(segment)}"


def log_files(files: MemoryFileSystem) -> list[str]:
    """Returns the file names of segments and spares, without the sync mark."""
    return [name for name in files.names_in(FOLDER) if name != MARK_NAME]


def delete_sync_mark(files: MemoryFileSystem) -> None:
    """Deletes the sync mark, so that only the log's own batches show what was synced."""
    files.remove(f"{FOLDER}/{MARK_NAME}")
    files.sync_folder(FOLDER)


def log_bytes(files: MemoryFileSystem) -> int:
    """Returns the total size of the log's segments and spares."""
    return sum(len(files.contents(f"{FOLDER}/{name}")) for name in log_files(files))


def frame_end(position: LogPosition) -> int:
    return position.offset + frame_bytes(position.length)


def write_log(
    *batches: list[LogRecord], options: CommitLogOptions = OPTIONS
) -> tuple[MemoryFileSystem, list[list[LogPosition]]]:
    """Returns the files of a closed log with `batches`, and the positions of their records. The
    sync mark is missing, as it may be after a power loss."""
    files = MemoryFileSystem()
    log, _ = open_log(files, options)
    positions = [log.append(batch) for batch in batches]
    log.close()
    delete_sync_mark(files)
    files.restart()
    return files, positions


def flip_bit(files: MemoryFileSystem, path: str, bit: int) -> None:
    """Flips one bit of a file."""
    content = bytearray(files.contents(path))
    content[bit // 8] ^= 1 << bit % 8
    files.replace(path, bytes(content))


HEADER_END = SEGMENT_HEADER_BYTES
SEAL_BYTES = FRAME_HEADER_BYTES
