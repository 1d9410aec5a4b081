"""Reads the frames of a segment, and tells a torn tail from corruption.

A batch is either complete or absent (docs/internals/format-commit-log.md). If batch b is unreadable
and nothing shows that it reached stable storage, the log ends before b and the rest is a torn tail.
If a later frame shows that b was synced, the segment is corrupt and nothing is truncated.

In a recycled file, stale bytes follow the last batch. They are never mistaken for part of the log:
their frames have a different checksum seed and, in any case, lower batch numbers.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from struct import Struct
from typing import Final

from kvstore.server.commitlog.log_format import (
    FRAME_BATCH_OFFSET,
    FRAME_HEADER_BYTES,
    SEGMENT_HEADER_BYTES,
    FrameHeader,
    LogPosition,
    LogRecord,
    SegmentHeader,
    crc32c,
    decode_frame_header,
    frame_bytes,
)
from kvstore.system.environment import File

RecordVisitor = Callable[[LogRecord, LogPosition], None]

_U64: Final = Struct("<Q")
_CHUNK_BYTES: Final = 1 << 20
_ZEROS: Final = bytes(_CHUNK_BYTES + FRAME_HEADER_BYTES)


@dataclass(frozen=True, slots=True)
class SegmentScan:
    """The result of reading the complete batches of a segment."""

    end: int
    """The offset after the last complete batch."""
    stopped: int
    """The offset of the unreadable frame: `end`, or later if it is inside an incomplete batch."""
    next_batch: int
    """The number of the batch that was expected at `end`."""
    records: int
    last_batch_offset: int
    """The offset of the last complete batch, for which no later batch proves that it was synced."""
    is_sealed: bool
    """Whether there is a seal at `end`, which means that the log continues in the next segment."""


@dataclass(frozen=True, slots=True)
class SegmentTail:
    """What a segment contains after its last complete batch: zeros, a torn write, or evidence of
    corruption."""

    sync_proof_offset: int | None
    """The offset of a frame that proves that the missing batch was synced, if there is one."""
    bytes_torn: int
    """The number of bytes written after the last complete batch. In a recycled segment, only intact
    frame headers distinguish newly written bytes from stale ones."""
    is_blank: bool
    """Whether only zeros follow, so that the next batch may be written there."""


class SegmentReader:
    """Reads one segment from its beginning, in large chunks."""

    def __init__(self, file: File, header: SegmentHeader) -> None:
        self._file = file
        self._header = header
        self._seed = header.seed
        self._size = file.size()
        self._buffer = b""
        self._base = 0

    def scan(self, visit: RecordVisitor, until: int | None) -> SegmentScan:
        """Passes the records of the segment's complete batches to `visit`, in order.

        Stops at the first unreadable batch, at the seal that marks the segment's end, or before
        batch number `until`. `until` is the number of the next segment's first batch.
        """
        expected = self._header.first_batch
        offset = last_batch_offset = end = SEGMENT_HEADER_BYTES
        count = 0
        pending: list[tuple[LogRecord, LogPosition]] = []
        remaining: int | None = None
        is_sealed = False
        while until is None or expected < until:
            frame = self._frame(offset, expected, remaining)
            if frame is None:
                break
            header, payload = frame
            if header.is_seal:
                is_sealed = True
                break
            position = LogPosition(self._header.segment, offset, header.length)
            pending.append((LogRecord(header.group, header.kind, payload), position))
            offset += frame_bytes(header.length)
            remaining = header.remaining
            if remaining:
                continue
            for record, where in pending:
                visit(record, where)
            count += len(pending)
            pending.clear()
            remaining = None
            expected += 1
            last_batch_offset, end = end, offset
        return SegmentScan(end, offset, expected, count, last_batch_offset, is_sealed)

    def inspect_tail(self, scan: SegmentScan) -> SegmentTail:
        """Examines the bytes after the last complete batch, to tell a torn write from corruption.

        Lengths there cannot be trusted, so every multiple of 8 is considered as a frame start.

        Enforces invariant L2 of docs/internals/protocols.md.
        """
        missing = scan.next_batch
        last_used = last_framed = scan.end
        for base in range(scan.end, self._size, _CHUNK_BYTES):
            chunk = self._file.pread(_CHUNK_BYTES + FRAME_HEADER_BYTES, base)
            if chunk == _ZEROS[: len(chunk)]:
                continue
            last_used = base + len(chunk.rstrip(b"\0"))
            for offset, header in self._frames_from(chunk, base, scan):
                last_framed = max(last_framed, offset + FRAME_HEADER_BYTES + header.length)
                if header.batch > missing:
                    return SegmentTail(offset, last_used - scan.end, is_blank=False)
        if self._header.is_recycled:
            # The last frame may be incomplete, and the file may end in the last batch's padding.
            last_written = max(min(last_framed, self._size), scan.end)
        else:
            last_written = last_used
        return SegmentTail(None, last_written - scan.end, is_blank=last_used == scan.end)

    def _frames_from(
        self, chunk: bytes, base: int, scan: SegmentScan
    ) -> Iterator[tuple[int, FrameHeader]]:
        """Yields the frames in `chunk` that belong to the first unreadable batch or later.

        Each frame is yielded as its offset and header. `chunk` was read at offset `base`.

        Every batch is at least as long as a frame header, so the file's size limits these
        batches to a narrow range of batch numbers. Searching `chunk` for numbers in that range
        leaves only a handful of offsets at which a header has to be decoded.
        """
        missing = scan.next_batch
        highest = missing + (self._size - scan.end) // FRAME_HEADER_BYTES
        for index in find_u64s_in_range(chunk, missing, highest):
            at = index - FRAME_BATCH_OFFSET
            header = decode_frame_header(self._seed, chunk, at, base + at) if at >= 0 else None
            if header is not None:
                yield base + at, header

    def _frame(
        self, offset: int, batch: int, remaining_before: int | None
    ) -> tuple[FrameHeader, bytes] | None:
        """Returns the frame or seal at `offset`, or None unless it is intact and in sequence."""
        header = decode_frame_header(self._seed, self._read(offset, FRAME_HEADER_BYTES), 0, offset)
        if header is None or header.batch != batch:
            return None
        if remaining_before is not None and header.remaining != remaining_before - 1:
            return None
        if header.is_seal and (remaining_before is not None or header.remaining or header.length):
            return None
        if header.length > self._header.payload_bytes_max:
            return None
        payload = self._read(offset + FRAME_HEADER_BYTES, header.length)
        if len(payload) != header.length or crc32c(payload) != header.payload_crc:
            return None
        return header, payload

    def _read(self, offset: int, length: int) -> bytes:
        """Reads `length` bytes at `offset`, or fewer at the end of the file."""
        start = offset - self._base
        if start < 0 or start + length > len(self._buffer):
            if offset >= self._size:
                return b""
            self._buffer = self._file.pread(max(length, _CHUNK_BYTES), offset)
            self._base = offset
            start = 0
        return self._buffer[start : start + length]


def find_u64s_in_range(data: bytes, low: int, high: int) -> Iterator[int]:
    """Yields, in order, the 8-aligned offsets in `data` of little-endian u64s in [low, high].

    Filters one byte position of all words at a time, using `translate` and big integers, because a
    loop over the words of a segment would take seconds.
    """
    count = len(data) // 8
    hits = int.from_bytes(b"\1" * count)
    for byte in range(8):
        first, last = low >> 8 * byte, high >> 8 * byte
        if last - first < 255:
            table = bytearray(256)
            for value in range(first, last + 1):
                table[value & 255] = 1
            hits &= int.from_bytes(data[byte : 8 * count : 8].translate(table))
    matches = hits.to_bytes(count)
    index = matches.find(1)
    while index >= 0:
        if low <= _U64.unpack_from(data, 8 * index)[0] <= high:
            yield 8 * index
        index = matches.find(1, index + 1)
