"""Encodes and decodes every part of a backup file. docs/reference/format-backup.md has drawings.

A *section* holds the data of one partition.

```
file      prologue | header frame | users frame* | clocks frame? | section* | footer frame
section   start frame | rows frame* | end frame
```
"""

import zlib
from collections.abc import Sequence
from dataclasses import astuple, dataclass
from enum import IntEnum, unique
from struct import Struct, error
from typing import Any, Final

import google_crc32c

from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.ranges import PARTITIONS_MAX
from kvstore.codec.backup import ROWS_BYTES_MAX, SectionEnd, SectionStart
from kvstore.codec.byteslist import CodecError, decode_list, encode_list, u64s

MAGIC: Final = b"kvbackup"
FORMAT_VERSION: Final = 3
"""The newest format. A file gets the oldest format that can express it, so that older releases
read it."""
PROLOGUE_BYTES: Final = 16
FRAME_HEADER_BYTES: Final = 12
PAYLOAD_BYTES_MAX: Final = ROWS_BYTES_MAX
"""The maximum payload size of a frame, both compressed and uncompressed."""
USERS_BYTES_MAX: Final = 32 << 20
"""The maximum size of the encoded users and roles. One byte of a key prefix may take six bytes in
JSON."""
USERS_FRAME_BYTES: Final = 1 << 20

_PROLOGUE: Final = Struct("<8sII")
_FRAME: Final = Struct("<IBBH")
"""The frame header without its checksum."""
_HEADER: Final = Struct("<QIIII")
_FLAGS: Final = Struct("<I")
"""The flags that precede the header from format 2 on."""
_SNAPSHOT: Final = 1
_USERS: Final = 2
_CLOCKS: Final = 4
_START: Final = Struct("<IQQQ")
_END: Final = Struct("<IQQ")
_COUNT: Final = Struct("<I")
_SUMMARY: Final = Struct("<IQQQQQQ")
_FOOTER: Final = Struct("<QQQ")
_COMPRESSED: Final = 1
_ZLIB_LEVEL: Final = 1


@unique
class FrameKind(IntEnum):
    """The kind of a frame. Never renumber."""

    HEADER = 1
    SECTION_START = 2
    ROWS = 3
    SECTION_END = 4
    FOOTER = 5
    USERS = 6
    CLOCKS = 7
    MARK = 8
    CHANGES = 9
    INCREMENT_END = 10


@dataclass(frozen=True, slots=True)
class BackupHeader:
    """Describes the cluster that the backup was taken from."""

    cluster_id: str
    written_by: str
    """The kvstore version that wrote the backup."""
    taken_ms: int
    """The start of the backup, as Unix time in milliseconds on the clock of `kvstore backup`."""
    partitions: int
    replication_factor: int
    key_bytes_max: int
    value_bytes_max: int
    is_snapshot: bool = False
    """Whether all partitions show the same moment."""
    has_users: bool = False
    """Whether the cluster's users and roles follow the header."""
    has_clocks: bool = False
    """Whether the file has the partitions' clocks, as the base of a continuous backup does."""

    @property
    def format_version(self) -> int:
        """The oldest format that can express this header."""
        if self.has_clocks:
            return 3
        return 2 if self.is_snapshot or self.has_users else 1


@dataclass(frozen=True, slots=True)
class SectionSummary:
    """Describes the part of the file that holds one partition."""

    offset: int
    """The file offset of the section's start frame."""
    start: SectionStart
    end: SectionEnd


@dataclass(frozen=True, slots=True)
class BackupFooter:
    """The last frame of a file, which summarizes the whole file."""

    sections: tuple[SectionSummary, ...]
    """Sorted by partition."""
    records: int
    bytes_before: int
    """The size of the file before the footer's frame."""
    file_hash: int
    """The 64-bit XXH3 of the bytes before the footer's frame."""


def encode_prologue(version: int) -> bytes:
    """Returns the first bytes of a backup file: magic, format version and checksum."""
    start = _PROLOGUE.pack(MAGIC, version, 0)[:-4]
    return start + int(google_crc32c.value(start)).to_bytes(4, "little")


def decode_prologue(data: bytes) -> int | None:
    """Returns the format version of the file that begins with `data`, or None if not a backup.

    Raises CodecError if the file begins like a backup but is damaged.
    """
    if data[: len(MAGIC)] != MAGIC:
        return None
    if len(data) != PROLOGUE_BYTES:
        raise CodecError("the prologue is cut short")
    _magic, version, checksum = _PROLOGUE.unpack(data)
    if google_crc32c.value(data[:-4]) != checksum:
        raise CodecError("the prologue does not match its checksum")
    return int(version)


def encode_frame(kind: FrameKind, payload: bytes, *, compress: bool = False) -> bytes:
    """Encodes a frame. With `compress`, the payload is compressed if that makes it smaller."""
    flags = 0
    if compress:
        smaller = zlib.compress(payload, _ZLIB_LEVEL)
        if len(smaller) < len(payload):
            payload, flags = smaller, _COMPRESSED
    start = _FRAME.pack(len(payload), kind, flags, 0)
    return b"".join((start, _frame_checksum(start, payload), payload))


def payload_bytes(head: bytes) -> int:
    """Returns the payload length in frame header `head`. Raises CodecError if it is too large."""
    length = int.from_bytes(head[:4], "little")
    if length > PAYLOAD_BYTES_MAX:
        raise CodecError(f"a frame claims {length} bytes, which exceeds the limit")
    return length


def decode_frame(head: bytes, stored: bytes) -> tuple[FrameKind, bytes]:
    """Returns the kind and uncompressed payload of a frame. Raises ValueError if it is damaged."""
    start = head[: _FRAME.size]
    length, kind, flags, reserved = _FRAME.unpack(start)
    if len(stored) != length or head[_FRAME.size :] != _frame_checksum(start, stored):
        raise CodecError("a frame does not match its checksum")
    if flags & ~_COMPRESSED or reserved:
        raise CodecError("a frame has flags that this format does not know")
    return FrameKind(kind), _inflate(stored) if flags else stored


def _frame_checksum(start: bytes, payload: bytes) -> bytes:
    checksum = google_crc32c.extend(google_crc32c.value(start), payload)
    return int(checksum).to_bytes(4, "little")


def _inflate(stored: bytes) -> bytes:
    inflater = zlib.decompressobj()
    try:
        payload = inflater.decompress(stored, PAYLOAD_BYTES_MAX + 1)
    except zlib.error as problem:
        raise CodecError(f"a frame cannot be decompressed: {problem}") from problem
    if len(payload) > PAYLOAD_BYTES_MAX or not inflater.eof or inflater.unused_data:
        raise CodecError("a frame decompresses to an invalid size")
    return payload


def encode_header(header: BackupHeader) -> bytes:
    """Encodes the payload of the header frame, in the header's `format_version`."""
    cluster_id, written_by, *numbers, is_snapshot, has_users, has_clocks = astuple(header)
    data = _HEADER.pack(*numbers) + encode_list([cluster_id.encode(), written_by.encode()])
    flags = _SNAPSHOT * is_snapshot | _USERS * has_users | _CLOCKS * has_clocks
    return _FLAGS.pack(flags) + data if flags else data


def decode_header(data: bytes, version: int) -> BackupHeader:
    """Decodes the payload of the header frame of a file of format `version`. Raises CodecError."""
    flags = 0
    try:
        if version > 1:
            (flags,), data = _FLAGS.unpack_from(data), data[_FLAGS.size :]
            if not flags or flags & ~(_SNAPSHOT | _USERS) != _CLOCKS * (version > 2):
                raise CodecError(f"its flags are {flags}")
        numbers = _HEADER.unpack_from(data)
        names, position = decode_list(data, _HEADER.size)
        if position != len(data):
            raise CodecError("the header is followed by more bytes")
        cluster_id, written_by = (name.decode() for name in names)
    except (error, ValueError) as problem:
        raise CodecError(f"the header does not follow its format: {problem}") from problem
    features = bool(flags & _SNAPSHOT), bool(flags & _USERS), bool(flags & _CLOCKS)
    header = BackupHeader(cluster_id, written_by, *(*numbers, *features))
    if not 1 <= header.partitions <= PARTITIONS_MAX:
        raise CodecError(f"the header names {header.partitions} partitions")
    return header


def encode_clocks(clocks_ms: Sequence[int]) -> bytes:
    """Encodes the payload of the clocks frame."""
    return u64s(len(clocks_ms)).pack(*clocks_ms)


def decode_clocks(data: bytes, partitions: int) -> tuple[int, ...]:
    """Decodes the payload of the clocks frame. Raises CodecError."""
    return _unpack(u64s(partitions), data, "the list of clocks")


def encode_start(start: SectionStart) -> bytes:
    """Encodes the payload of the frame that starts one partition's data (section)."""
    return _START.pack(*astuple(start))


def decode_start(data: bytes) -> SectionStart:
    """Decodes the payload of the frame that starts one partition's data (section).

    Raises CodecError.
    """
    return SectionStart(*_unpack(_START, data, "a section's beginning"))


def encode_end(end: SectionEnd) -> bytes:
    """Encodes the payload of the frame that ends one partition's data (section)."""
    return _END.pack(*astuple(end))


def decode_end(data: bytes) -> SectionEnd:
    """Decodes the payload of the frame that ends one partition's data (section).

    Raises CodecError.
    """
    return SectionEnd(*_unpack(_END, data, "a section's end"))


def encode_footer(footer: BackupFooter) -> bytes:
    """Encodes the payload of the footer frame."""
    table = b"".join(map(_encode_summary, footer.sections))
    sums = _FOOTER.pack(footer.records, footer.bytes_before, footer.file_hash)
    return _COUNT.pack(len(footer.sections)) + table + sums


def decode_footer(data: bytes) -> BackupFooter:
    """Decodes the payload of the footer frame. Raises CodecError."""
    if len(data) < _COUNT.size + _FOOTER.size:
        raise CodecError("the footer is cut short")
    (count,) = _COUNT.unpack_from(data)
    if len(data) != _COUNT.size + count * _SUMMARY.size + _FOOTER.size:
        raise CodecError(f"a footer of {count} sections does not take {len(data)} bytes")
    table = data[_COUNT.size : -_FOOTER.size]
    sections = tuple(_decode_summary(*fields) for fields in _SUMMARY.iter_unpack(table))
    return BackupFooter(sections, *_FOOTER.unpack_from(data, len(data) - _FOOTER.size))


def _encode_summary(section: SectionSummary) -> bytes:
    partition, *start = astuple(section.start)
    return _SUMMARY.pack(partition, section.offset, *start, *astuple(section.end)[1:])


def _decode_summary(partition: PartitionId, offset: int, *rest: Any) -> SectionSummary:
    start, end = SectionStart(partition, *rest[:3]), SectionEnd(partition, *rest[3:])
    return SectionSummary(offset, start, end)


def _unpack(struct: Struct, data: bytes, what: str) -> tuple[Any, ...]:
    if len(data) != struct.size:
        raise CodecError(f"{what} takes {struct.size} bytes, not {len(data)}")
    return struct.unpack(data)
