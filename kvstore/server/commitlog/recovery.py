"""Reads the whole log at startup: finds its segments, replays their records, and locates its
end."""

import posixpath
from contextlib import closing
from dataclasses import dataclass

from kvstore.errors import CorruptionError
from kvstore.server.commitlog.file_names import segment_name, segment_of_name
from kvstore.server.commitlog.log_format import (
    SEGMENT_HEADER_BYTES,
    SegmentHeader,
    decode_segment_header,
)
from kvstore.server.commitlog.log_reader import (
    RecordVisitor,
    SegmentReader,
    SegmentScan,
    SegmentTail,
)
from kvstore.server.commitlog.sync_mark import MARK_NAME
from kvstore.system.environment import FileSystem


@dataclass(frozen=True, slots=True)
class TornTail:
    """A torn tail that recovery discarded: an incomplete last write that was never acknowledged."""

    file: str
    offset: int
    """The offset in `file` at which the log ends."""
    bytes_cut: int
    """The number of bytes written after `offset`, as far as it can be told
    (`SegmentTail.bytes_torn`)."""


@dataclass(frozen=True, slots=True)
class RecoveryReport:
    """A summary of what recovery found at startup."""

    segments: int
    records: int
    """The number of records visited, including the sticky records that each segment repeats."""
    cut: TornTail | None


@dataclass(frozen=True, slots=True)
class RecoveredLog:
    """The state of a log after recovery has read it."""

    headers: dict[int, SegmentHeader]
    """The headers of all segments, oldest first. Never empty."""
    sizes: dict[int, int]
    """The size of each segment file, in bytes."""
    last: SegmentScan
    """The result of reading the last segment."""
    tail: SegmentTail
    """What follows the last complete batch of the last segment."""
    report: RecoveryReport


def recover(
    files: FileSystem, folder: str, visit: RecordVisitor, synced: int = 0
) -> RecoveredLog | None:
    """Passes all records in `folder` to `visit` in write order. Returns None if there is no log.

    `synced` is the last batch known to have been synced (sync_mark.py). Changes nothing on disk.
    Raises CorruptionError if a synced record is unreadable, possibly after calling `visit`.
    """
    headers = _read_headers(files, folder)
    records = 0
    sizes: dict[int, int] = {}
    for segment, header in headers.items():
        path = posixpath.join(folder, segment_name(segment))
        found = read_segment(files, path, header, headers.get(segment + 1), visit, synced)
        scan, tail, sizes[segment] = found.scan, found.tail, found.size
        if found.damage:
            raise CorruptionError(f"{path}: damage at byte {scan.stopped}: {found.damage}")
        records += scan.records
        if tail is not None:
            cut = TornTail(path, scan.end, tail.bytes_torn) if tail.bytes_torn else None
            report = RecoveryReport(len(headers), records, cut)
            return RecoveredLog(headers, sizes, scan, tail, report)
        if scan.is_sealed and segment + 1 not in headers:
            raise _missing_segment(folder, segment + 1, segment)
    return None


@dataclass(frozen=True, slots=True)
class SegmentReadResult:
    """The result of reading one segment."""

    scan: SegmentScan
    tail: SegmentTail | None
    """What follows the last complete batch, or None if the log continues in the next segment."""
    size: int
    """The size of the segment file, in bytes."""
    damage: str
    """A description of the corruption at `scan.stopped`, which prevents startup, or "" if none."""


def read_segment(
    files: FileSystem,
    path: str,
    header: SegmentHeader,
    successor: SegmentHeader | None,
    visit: RecordVisitor,
    synced: int,
) -> SegmentReadResult:
    """Passes the records of one segment to `visit`, and classifies the segment's end.

    A segment is created only after all earlier data is synced. So a segment with a successor is
    never torn, and any bytes after its last batch are not part of the log.
    """
    with closing(files.open(path)) as file:
        reader = SegmentReader(file, header)
        scan = reader.scan(visit, None if successor is None else successor.first_batch)
        tail = None if successor is not None or scan.is_sealed else reader.inspect_tail(scan)
        size = file.size()
    proof = ""
    if successor is not None and scan.next_batch != successor.first_batch:
        proof = f"the next segment goes on with batch {successor.first_batch}"
    elif tail is not None and tail.sync_proof_offset is not None:
        proof = f"byte {tail.sync_proof_offset} shows that it had been on stable storage"
    elif tail is not None and scan.next_batch <= synced:
        proof = (
            f"the log had been on stable storage up to batch {synced}, as the file {MARK_NAME}"
            " shows"
        )
    damage = f"batch {scan.next_batch} cannot be read, but {proof}" if proof else ""
    return SegmentReadResult(scan, tail, size, damage)


def read_header(files: FileSystem, folder: str, segment: int) -> SegmentHeader:
    """Reads a segment's header. Raises CorruptionError, or ConfigurationError if it is too new."""
    path = posixpath.join(folder, segment_name(segment))
    with closing(files.open(path)) as file:
        return decode_segment_header(file.pread(SEGMENT_HEADER_BYTES, 0), path, segment)


def _read_headers(files: FileSystem, folder: str) -> dict[int, SegmentHeader]:
    """Returns the headers of the segments that make up the log, in order."""
    present = {segment_of_name(name) for name in files.names_in(folder)} - {None}
    newest = max((segment for segment in present if segment is not None), default=None)
    if newest is None:
        return {}
    last = read_header(files, folder, newest)
    headers: dict[int, SegmentHeader] = {}
    for segment in range(last.oldest_segment, newest):
        if segment not in present:
            raise _missing_segment(folder, segment, newest)
        headers[segment] = read_header(files, folder, segment)
    headers[newest] = last
    return headers


def _missing_segment(folder: str, segment: int, witness: int) -> CorruptionError:
    """Returns the error for a missing `segment`.

    `witness` is the number of another segment, which proves that `segment` existed.
    """
    path = posixpath.join(folder, segment_name(segment))
    return CorruptionError(
        f"{path}: the file is missing, though segment {witness} says that it is part of the log"
    )
