"""Reads backup files, and verifies every byte before using it.

A file that is not a backup, or has a newer format, raises ConfigurationError. A damaged file raises
CorruptionError. Both errors name the file and say what to do. A reader keeps only the backup's
users and roles and a few frames of the file in memory.
"""

import os
from collections import deque
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Self

import xxhash

from kvstore.backup import file_format
from kvstore.backup.file_format import BackupFooter, BackupHeader, FrameKind, SectionSummary
from kvstore.codec.backup import SectionVerifier, decode_rows
from kvstore.codec.byteslist import CodecError
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.security.access import Access
from kvstore.security.access_format import decode_access

_SECTIONS_AT_ONCE = 16
_DAMAGED = "it is damaged: use another copy or another backup"
_TRUNCATED = "it is cut short: copy it again, or use another backup"


Chunk = list[tuple[bytes, bytes]]
"""A batch of keys from one partition, each with its encoded record."""


class FrameReader:
    """Reads the prologue and frames of a backup or an increment. Use it as a context manager."""

    def __init__(self, file: BinaryIO, name: str) -> None:
        """Reads the prologue. `file` may be a stream; the reader closes it."""
        self._file = file
        self._name = name
        self._digest = xxhash.xxh3_64()
        self.size_bytes = 0
        """The size of the file; 0 for a stream."""
        if file.seekable():
            self.size_bytes = file.seek(0, os.SEEK_END)
            file.seek(0)
        self.position_bytes = 0
        """The number of bytes read so far."""
        self._version = self._check_prologue(file.read(file_format.PROLOGUE_BYTES))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_problem: object) -> None:
        self._file.close()

    def _check_prologue(self, data: bytes) -> int:
        """Validates the file's first bytes, and returns its format version."""
        try:
            version = file_format.decode_prologue(data)
        except CodecError as problem:
            raise self._damaged(0, str(problem)) from problem
        if version is None:
            raise ConfigurationError(f"{self._name} is not a kvstore backup")
        if not 1 <= version <= file_format.FORMAT_VERSION:
            raise ConfigurationError(
                f"{self._name} is a backup of format {version}, and this version of kvstore reads"
                f" formats 1 to {file_format.FORMAT_VERSION}: use the one that wrote it, or a newer"
                " one"
            )
        self._digest.update(data)
        self.position_bytes = len(data)
        return version

    def _read_frame(self) -> tuple[FrameKind, bytes, bytes]:
        """Reads the next frame, and returns its kind, its payload and its raw bytes."""
        at = self.position_bytes
        head = self._file.read(file_format.FRAME_HEADER_BYTES)
        if len(head) < file_format.FRAME_HEADER_BYTES:
            raise CorruptionError(f"{self._name} ends at byte {at + len(head)}: {_TRUNCATED}")
        try:
            length = file_format.payload_bytes(head)
            # A damaged length must not allocate more memory than the size of the file.
            stored = self._file.read(min(length, self.size_bytes or length))
            if len(stored) < length:
                raise CorruptionError(
                    f"{self._name} ends at byte {at + len(head) + len(stored)}, within the frame at"
                    f" byte {at}: {_TRUNCATED}"
                )
            kind, payload = file_format.decode_frame(head, stored)
        except ValueError as problem:
            raise self._damaged(at, str(problem)) from problem
        self.position_bytes = at + file_format.FRAME_HEADER_BYTES + len(stored)
        return kind, payload, head + stored

    def _damaged(self, byte: int, what: str) -> CorruptionError:
        return CorruptionError(f"{self._name}, byte {byte}: {what}; {_DAMAGED}")


class BackupReader(FrameReader):
    """Reads a backup file once. Use it as a context manager."""

    def __init__(self, file: BinaryIO, name: str) -> None:
        """Reads the header and the users. `file` may be a stream; the reader closes it."""
        super().__init__(file, name)
        kind, payload, frame = self._read_frame()
        self._digest.update(frame)
        if kind is FrameKind.MARK:
            raise ConfigurationError(
                f"{name} is one increment of a continuous backup: restore from its directory"
            )
        if kind is not FrameKind.HEADER:
            raise self._damaged(file_format.PROLOGUE_BYTES, "there is no header")
        try:
            self.header: BackupHeader = file_format.decode_header(payload, self._version)
        except CodecError as problem:
            raise self._damaged(file_format.PROLOGUE_BYTES, str(problem)) from problem
        self.users: Access | None = self._read_users() if self.header.has_users else None
        """The users and roles; None if the backup was made without them."""
        self.clocks_ms = self._read_clocks() if self.header.has_clocks else None
        """Each partition's clock, from which the file's TTLs count; None if it has no clocks."""
        self.footer: BackupFooter
        """The file's footer, set once all chunks have been read."""

    @classmethod
    def open(cls, path: Path) -> Self:
        """Returns a reader for the file at `path`. Raises OSError."""
        file = path.open("rb")
        try:
            return cls(file, str(path))
        except BaseException:
            file.close()
            raise

    def chunks(self) -> Iterator[Chunk]:
        """Yields the backup's records in verified chunks of (key, record) pairs, in file order.

        The file as a whole is verified only after the last chunk.
        """
        sections: list[SectionSummary] = []
        while True:
            at = self.position_bytes
            file_hash = self._digest.intdigest()
            kind, payload, frame = self._read_frame()
            try:
                if kind is FrameKind.FOOTER:
                    self._check_footer(file_format.decode_footer(payload), sections, at, file_hash)
                    return
                if kind is not FrameKind.SECTION_START or len(sections) == self.header.partitions:
                    raise CodecError(f"a {kind.name} frame is out of order")
                start = file_format.decode_start(payload)
                if start.partition != len(sections):
                    raise CodecError(f"partition {start.partition} is out of order")
            except CodecError as problem:
                raise self._damaged(at, str(problem)) from problem
            self._digest.update(frame)
            tally = SectionVerifier(start.partition, self.header.partitions)
            yield from self._read_rows(tally)
            sections.append(SectionSummary(at, start, tally.end()))

    def chunks_containing(self, wanted: bytes) -> Iterator[Chunk]:
        """Yields the chunks in which the bytes `wanted` occur, and an empty one for each other.

        This is much faster than `chunks`, because it checks only the checksums of the frames and,
        after the last chunk, the hash of the file.
        """
        while True:
            at, file_hash = self.position_bytes, self._digest.intdigest()
            kind, payload, frame = self._read_frame()
            self._digest.update(frame)
            try:
                if kind is FrameKind.FOOTER:
                    footer = file_format.decode_footer(payload)
                    self._check_footer(footer, list(footer.sections), at, file_hash)
                    return
                is_wanted = kind is FrameKind.ROWS and wanted in payload
                chunk = list(zip(*decode_rows(payload), strict=True)) if is_wanted else []
            except CodecError as problem:
                raise self._damaged(at, str(problem)) from problem
            yield chunk

    def interleaved_chunks(self, footer: BackupFooter) -> Iterator[Chunk]:
        """Yields the same chunks as `chunks`, but from several partitions in turn, so that their
        writes keep several leaders busy. `footer` is from an earlier, complete read of the file."""
        waiting = ((each.offset, self._read_section(each)) for each in footer.sections)
        sections, read_bytes = deque(islice(waiting, _SECTIONS_AT_ONCE)), self.position_bytes
        while sections:
            at, chunks = sections.popleft()
            self.position_bytes = self._file.seek(at)
            chunk = next(chunks, None)
            read_bytes += self.position_bytes - at
            if chunk is None:
                sections.extend(islice(waiting, 1))
            else:
                sections.append((self.position_bytes, chunks))
                self.position_bytes = read_bytes
                yield chunk

    def _read_section(self, summary: SectionSummary) -> Iterator[Chunk]:
        if self._read_frame()[0] is not FrameKind.SECTION_START:
            raise self._damaged(summary.offset, "no section starts here")
        tally = SectionVerifier(summary.start.partition, self.header.partitions)
        yield from self._read_rows(tally)
        if tally.end() != summary.end:
            raise self._damaged(summary.offset, "the section is not the one that the footer names")

    def _read_users(self) -> Access:
        """Reads the users frames, the last of which is empty."""
        at, data = self.position_bytes, bytearray()
        try:
            while True:
                kind, payload, frame = self._read_frame()
                self._digest.update(frame)
                if kind is not FrameKind.USERS:
                    raise CodecError(f"a {kind.name} frame is out of order")
                if not payload:
                    return decode_access(bytes(data))
                if len(data) + len(payload) > file_format.USERS_BYTES_MAX:
                    raise CodecError("they exceed the size limit")
                data += payload
        except CodecError as problem:
            raise self._damaged(at, f"the users are unreadable: {problem}") from problem

    def _read_clocks(self) -> tuple[int, ...]:
        at = self.position_bytes
        kind, payload, frame = self._read_frame()
        self._digest.update(frame)
        try:
            if kind is not FrameKind.CLOCKS:
                raise CodecError(f"a {kind.name} frame is out of order")
            return file_format.decode_clocks(payload, self.header.partitions)
        except CodecError as problem:
            raise self._damaged(at, str(problem)) from problem

    def _read_rows(self, tally: SectionVerifier) -> Iterator[Chunk]:
        """Yields the chunks of one partition's data (a section of the file)."""
        while True:
            at = self.position_bytes
            kind, payload, frame = self._read_frame()
            self._digest.update(frame)
            try:
                if kind is FrameKind.SECTION_END:
                    if file_format.decode_end(payload) != tally.end():
                        raise CodecError("a section is not the one that was written")
                    return
                if kind is not FrameKind.ROWS:
                    raise CodecError(f"a {kind.name} frame is out of order")
                chunk = list(zip(*tally.add(payload), strict=True))
            except CodecError as problem:
                raise self._damaged(at, str(problem)) from problem
            yield chunk

    def _check_footer(
        self, footer: BackupFooter, sections: list[SectionSummary], at: int, file_hash: int
    ) -> None:
        """Raises CodecError unless `footer` matches what was read and ends the file."""
        records = sum(section.end.records for section in sections)
        if len(sections) != self.header.partitions or footer != BackupFooter(
            tuple(sections), records, at, file_hash
        ):
            raise CodecError("the footer does not match the file's contents")
        if self._file.read(1):
            raise CodecError("there are bytes after the footer")
        self.footer = footer
