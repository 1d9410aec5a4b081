"""Encodes and decodes segment headers and frames (docs/internals/format-commit-log.md), without
I/O.

All numbers are little-endian; all checksums are CRC-32C (Castagnoli).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final

import google_crc32c

from kvstore.errors import ConfigurationError, CorruptionError

MAGIC: Final = b"kvstolog"
FORMAT_VERSION: Final = 1
ALIGNMENT: Final = 8
GROUP_MAX: Final = 0xFFFFFFFF
KIND_MAX: Final = 0xFF
PAYLOAD_BYTES_CEILING: Final = 1 << 30
"""The highest payload limit that a segment header may declare."""

_RECYCLED: Final = 1
"""The segment header flag for a reused file."""
_SEAL: Final = 1
"""The frame flag for a seal, which ends a segment."""

_SEGMENT_HEADER: Final = Struct("<8sIIQQQQII")
SEGMENT_HEADER_BYTES: Final = _SEGMENT_HEADER.size

# A frame header's checksum covers the frame's offset, which is not stored, and the other fields.
_FRAME_COVERED: Final = Struct("<QIIIQBBHI")
_FRAME_STORED: Final = Struct("<IIIIQBBHI")
_U32: Final = Struct("<I")
_U64: Final = Struct("<Q")
_SEED: Final = Struct("<QQ")
FRAME_HEADER_BYTES: Final = _FRAME_STORED.size
FRAME_BATCH_OFFSET: Final = 16
"""The offset of the batch number within a frame header."""
_PADDING: Final = tuple(bytes(count) for count in range(ALIGNMENT))

crc32c: Final[Callable[[bytes], int]] = google_crc32c.value
_crc32c_extend: Final[Callable[[int, bytes], int]] = google_crc32c.extend
_EMPTY_CRC: Final = crc32c(b"")


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class LogRecord:
    """The unit that the log stores: an opaque payload, tagged with a group and a kind."""

    group: int
    """0 to 2^32 - 1."""
    kind: int
    """0 to 255."""
    payload: bytes

    def __init__(self, group: int, kind: int, payload: bytes) -> None:
        self.group = group
        self.kind = kind
        self.payload = payload


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class LogPosition:
    """The location of a record in the log."""

    segment: int
    offset: int
    """The offset of the record's frame from the start of the segment file, in bytes."""
    length: int
    """The length of the payload, in bytes."""

    def __init__(self, segment: int, offset: int, length: int) -> None:
        self.segment = segment
        self.offset = offset
        self.length = length


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The header at the start of a segment file."""

    segment: int
    oldest_segment: int
    """The log's oldest segment when this one was created. No segment from there on may be
    missing."""
    first_batch: int
    """The number of the segment's first batch: one more than the previous segment's last."""
    salt: int
    payload_bytes_max: int
    """The payload limit when the segment was created. A longer payload indicates corruption."""
    is_recycled: bool = False
    """Whether the file was reused, so that stale bytes may follow the last batch."""

    @property
    def seed(self) -> int:
        """The initial value for the checksums of this segment's frame headers."""
        return crc32c(_SEED.pack(self.segment, self.salt))


@dataclass(init=False, slots=True, unsafe_hash=True)  # as in cluster.raft.messages
class FrameHeader:
    """The header that precedes a record's payload."""

    payload_crc: int
    length: int
    """The length of the payload, in bytes."""
    group: int
    batch: int
    kind: int
    remaining: int
    """The number of frames that follow in the same batch; 0 in the last frame."""
    is_seal: bool = False
    """Whether the frame is a seal, which ends a segment. A seal has no record, and says that the
    next segment starts with batch number `batch`."""

    def __init__(
        self,
        payload_crc: int,
        length: int,
        group: int,
        batch: int,
        kind: int,
        remaining: int,
        is_seal: bool = False,
    ) -> None:
        self.payload_crc = payload_crc
        self.length = length
        self.group = group
        self.batch = batch
        self.kind = kind
        self.remaining = remaining
        self.is_seal = is_seal


def encode_segment_header(header: SegmentHeader) -> bytes:
    """Returns the encoding of `header`, including its checksum."""

    def pack(crc: int) -> bytes:
        return _SEGMENT_HEADER.pack(
            MAGIC,
            crc,
            FORMAT_VERSION,
            header.segment,
            header.oldest_segment,
            header.first_batch,
            header.salt,
            header.payload_bytes_max,
            _RECYCLED if header.is_recycled else 0,
        )

    return pack(crc32c(pack(0)))


def decode_segment_header(data: bytes, path: str, segment: int) -> SegmentHeader:
    """Decodes the header at the start of `data`, read from the file of `segment` at `path`.

    Raises CorruptionError if the header is damaged, and ConfigurationError if it has a newer
    format. The two can be told apart because all formats share the header size and the positions of
    magic, checksum and version.
    """
    if len(data) < SEGMENT_HEADER_BYTES:
        raise CorruptionError(
            f"{path}: only {len(data)} bytes: at byte 0 a segment's header is cut short"
        )
    data = data[:SEGMENT_HEADER_BYTES]
    magic, crc, version, stored_segment, oldest, first_batch, salt, payload_bytes_max, flags = (
        _SEGMENT_HEADER.unpack(data)
    )
    if magic != MAGIC:
        raise CorruptionError(f"{path}: not a commit log segment: byte 0 does not begin {MAGIC!r}")
    if crc32c(data[:8] + bytes(4) + data[12:]) != crc:
        raise CorruptionError(f"{path}: the segment header at byte 0 is damaged")
    if version != FORMAT_VERSION:
        raise ConfigurationError(
            f"{path} has commit log format {version}, and this release knows only"
            f" {FORMAT_VERSION}: start the release that wrote it, or a newer one"
        )
    if stored_segment != segment:
        raise CorruptionError(
            f"{path}: the header at byte 0 is of segment {stored_segment}: the file was renamed"
        )
    if not (1 <= oldest <= segment and payload_bytes_max <= PAYLOAD_BYTES_CEILING):
        raise CorruptionError(f"{path}: the segment header at byte 0 is invalid")
    # Unknown flags are safe to ignore: an incompatible change would raise the format version.
    is_recycled = bool(flags & _RECYCLED)
    return SegmentHeader(segment, oldest, first_batch, salt, payload_bytes_max, is_recycled)


def frame_bytes(length: int) -> int:
    """Returns the size of the frame for a payload of `length` bytes, including padding."""
    return FRAME_HEADER_BYTES + length + (-length % ALIGNMENT)


def encode_batch(
    header: SegmentHeader, offset: int, batch: int, records: Sequence[LogRecord]
) -> tuple[list[bytes], list[LogPosition], int]:
    """Encodes `records` as batch number `batch`, to be written at `offset` of a segment.

    Returns the buffers to write, the position of each record, and the end offset.
    """
    seed = header.seed
    segment = header.segment
    parts: list[bytes] = []
    positions: list[LogPosition] = []
    remaining = len(records)
    for record in records:
        remaining -= 1
        payload = record.payload
        length = len(payload)
        covered = _FRAME_COVERED.pack(
            offset,
            crc32c(payload),
            length,
            record.group,
            batch,
            record.kind,
            0,
            0,
            remaining,
        )
        parts += (
            _U32.pack(_crc32c_extend(seed, covered)) + covered[8:],
            payload,
            _PADDING[-length % ALIGNMENT],
        )
        positions.append(LogPosition(segment, offset, length))
        offset += frame_bytes(length)
    return parts, positions, offset


def encode_seal(header: SegmentHeader, offset: int, next_batch: int) -> bytes:
    """Encodes the end-of-segment frame (seal) at `offset`, which says that the next segment
    starts with batch number `next_batch`."""
    covered = _FRAME_COVERED.pack(offset, _EMPTY_CRC, 0, 0, next_batch, 0, _SEAL, 0, 0)
    return _U32.pack(_crc32c_extend(header.seed, covered)) + covered[8:]


def decode_frame_header(seed: int, data: bytes, at: int, offset: int) -> FrameHeader | None:
    """Decodes the frame header at `data[at:]`, which was read from `offset` of its file.

    Returns None unless the checksum matches, which shows that this log wrote the header at that
    offset.
    """
    if len(data) < at + FRAME_HEADER_BYTES:
        return None
    crc, payload_crc, length, group, batch, kind, flags, _, remaining = _FRAME_STORED.unpack_from(
        data, at
    )
    covered = _U64.pack(offset) + data[at + 4 : at + FRAME_HEADER_BYTES]
    # Batch numbers start at 1, so zeros are never a frame, even if the checksum matches.
    if batch == 0 or _crc32c_extend(seed, covered) != crc:
        return None
    is_seal = bool(flags & _SEAL)
    return FrameHeader(payload_crc, length, group, batch, kind, remaining, is_seal)


def decode_payload(header: SegmentHeader, data: bytes, position: LogPosition) -> bytes | None:
    """Returns the payload of the frame `data`, read from `position`, or None if it is invalid."""
    frame = decode_frame_header(header.seed, data, 0, position.offset)
    payload = data[FRAME_HEADER_BYTES:]
    if frame is None or frame.is_seal or not frame.length == position.length == len(payload):
        return None
    return payload if crc32c(payload) == frame.payload_crc else None
