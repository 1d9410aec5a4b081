"""Creates a segment of the commit log and appends batches to it.

A segment starts with a header and a checkpoint. The checkpoint repeats the latest record of
each kind that every segment must contain (the sticky records). Both are written to a spare file
and synced before that file gets the segment's name. Damage at the start of a segment is
therefore never the result of a torn write.
"""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from kvstore.server.commitlog.log_format import (
    ALIGNMENT,
    FRAME_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    LogPosition,
    LogRecord,
    SegmentHeader,
    encode_batch,
    encode_seal,
    encode_segment_header,
    frame_bytes,
)
from kvstore.system.environment import File, FileSystem
from kvstore.system.file_errors import retryable_error

_JOIN_BYTES_MAX: Final = 1 << 20
"""Up to this size, joining a batch's parts is cheaper than a vectored write of small pieces."""
_SEAL_BYTES: Final = FRAME_HEADER_BYTES


@dataclass(frozen=True, slots=True)
class Spare:
    """A preallocated or recycled file that can become a segment."""

    path: str
    size: int
    """The file's size in bytes, all of them allocated."""
    is_blank: bool
    """Whether the file contains only zeros."""


class SegmentWriter:
    """Appends batches to the active segment. Only one thread may use it at a time."""

    def __init__(self, file: File, header: SegmentHeader, end: int, size: int) -> None:
        self._file = file
        self.size = size
        """The size of the segment file, in bytes."""
        self.header = header
        self.end = end
        """The offset of the next batch."""
        self.capacity = max(end, size - _SEAL_BYTES)
        """The offset at which the segment is full. A batch that would pass it needs a new
        segment."""

    def append(self, records: Sequence[LogRecord], batch: int) -> list[LogPosition]:
        """Writes `records` as batch number `batch`. The caller must have checked that they fit.

        Raises ResourceExhausted if the disk is full anyway, which can happen on file systems
        that do not preallocate. A partly written batch is then not part of the log, and the
        segment ends before it. The next batch must start a new segment, as after a torn write
        (docs/internals/format-commit-log.md). If it overwrote the partial batch instead, leftover
        bytes could be mistaken for part of the new batch.
        """
        parts, positions, end = encode_batch(self.header, self.end, batch, records)
        if end - self.end <= _JOIN_BYTES_MAX:
            parts = [b"".join(parts)]
        try:
            self._file.pwritev(parts, self.end)
        except OSError as problem:
            size, segment = end - self.end, self.header.segment
            refused = retryable_error(
                problem, f"{size} bytes in segment {segment} of the commit log"
            )
            if refused is None:
                raise
            self.truncate()
            raise refused from problem
        self.end = end
        return positions

    def sync(self) -> None:
        """Blocks until everything appended is on stable storage."""
        self._file.sync()

    def rewrite(self, start: int) -> None:
        """Reads the bytes from `start` to the end, writes them back, and syncs.

        Recovery calls this for data that may not be durable, because no later batch proves that
        it was synced. Syncing alone is not enough: after a failed sync, the kernel may serve
        reads from cached pages that it has marked clean but never written.
        """
        step = 1 << 20
        for offset in range(start, self.end, step):
            data = self._file.pread(min(step, self.end - offset), offset)
            self._file.pwritev((data,), offset)
        self._file.sync()

    def is_deleted(self) -> bool:
        """Returns whether the segment's file has no name left."""
        return self._file.is_deleted()

    def truncate(self) -> None:
        """Truncates the segment after its last batch, so that no further batch fits.

        Only zeroed space for the end-of-segment frame remains after that batch.
        """
        self._file.truncate(self.end)
        self.size = min(self.size, self.end + _SEAL_BYTES)
        self._file.truncate(self.size)
        self.capacity = self.end

    def seal(self, next_batch: int) -> None:
        """Writes a seal, the frame that marks the end of this segment.

        The next segment is already durable at this point, and the seal lets recovery notice if
        that segment goes missing. The seal is not synced, because losing it only disables this
        check.
        """
        if self.end + _SEAL_BYTES <= self.size:
            self._file.pwritev((encode_seal(self.header, self.end, next_batch),), self.end)

    def close(self) -> None:
        """Closes the file without syncing it."""
        self._file.close()


def segment_capacity(checkpoint: Sequence[LogRecord], batch_bytes: int) -> int:
    """Returns the file size that a segment needs for `checkpoint` (the records repeated at its
    start) and a batch of `batch_bytes`."""
    size = sum([frame_bytes(len(record.payload)) for record in checkpoint])
    size += SEGMENT_HEADER_BYTES + batch_bytes + _SEAL_BYTES
    return size + -size % ALIGNMENT


def make_spare(files: FileSystem, path: str, size: int) -> Spare:
    """Creates a file and preallocates `size` bytes. Raises OSError, and may then leave the file
    behind."""
    if files.exists(path):
        files.remove(path)
    with closing(files.open(path, create=True)) as file:
        file.allocate(size)
        # Otherwise the first batch's sync would also have to persist the allocation.
        file.sync()
    return Spare(path, size, is_blank=True)


def initialize_segment(
    files: FileSystem, spare: Spare, header: SegmentHeader, checkpoint: Sequence[LogRecord]
) -> SegmentWriter:
    """Writes and syncs the start of a new segment in the preallocated file `spare`, and returns its
    writer.

    The start is `header`, followed by `checkpoint`: the records that every segment repeats. Raises
    OSError.
    """
    first = header.first_batch
    parts, _positions, end = encode_batch(header, SEGMENT_HEADER_BYTES, first, checkpoint)
    file = files.open(spare.path)
    try:
        file.pwritev((encode_segment_header(header), *parts), 0)
        file.sync()
    except BaseException:
        file.close()
        raise
    return SegmentWriter(file, header, end, spare.size)
