"""Writes backup files. A file gets its final name only when it is complete and synced.

A backup can also be written to a stream, which cannot be rewound. In that case, data is held in
a temporary file for as long as it might still be discarded. Each partition's data (a section)
is held until that partition is complete. If the backup is one snapshot of the whole cluster,
all data is held until the end.
"""

import os
import shutil
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Self

import xxhash

from kvstore.backup import file_format
from kvstore.backup.file_format import BackupFooter, BackupHeader, FrameKind, SectionSummary
from kvstore.backup.file_io import (
    errors_with_path,
    exclusive_file,
    open_stream,
    refuse_terminal,
)
from kvstore.codec.backup import SectionEnd, SectionStart
from kvstore.durable import rename_durably, sync_and_close
from kvstore.errors import ConfigurationError, InvariantViolation
from kvstore.security.access import Access
from kvstore.security.access_format import encode_access


@dataclass(slots=True)
class _Savepoint:
    """A position in the file to which the writer can return."""

    offset: int
    digest_before: xxhash.xxh3_64


class BackupEncoder:
    """Writes one backup into an open, empty file that can be rewound.

    The file has one *section* for each partition, and they must be written in partition order. The
    open section may be restarted, which discards its contents so far. All methods may raise
    OSError.
    """

    def __init__(self, file: BinaryIO, error_path: Path, *, compress: bool = False) -> None:
        """Write errors name `error_path`. With `compress`, rows are compressed with zlib."""
        self._file = file
        self._error_path = error_path
        self._compress = compress
        self._digest = xxhash.xxh3_64()
        self._open: tuple[SectionStart, _Savepoint] | None = None
        self._snapshot: _Savepoint | None = None
        """Where the first section begins, if the backup is a snapshot."""
        self._sections: list[SectionSummary] = []
        self.bytes = 0
        """The size of the backup so far."""
        self._streamed_bytes = 0
        """The number of bytes that `_settle` has moved out of the file."""

    def write_header(self, header: BackupHeader, users: Access | None = None) -> None:
        """Writes the header, and `users` if `header.has_users` is set. Call this once, before any
        other write."""
        if header.has_users != (users is not None):
            raise InvariantViolation("`users` does not match `header.has_users`")
        self._write(file_format.encode_prologue(header.format_version))
        self._write_frame(FrameKind.HEADER, file_format.encode_header(header))
        if users is not None:
            self._write_users(encode_access(users))
        if header.is_snapshot:
            self._snapshot = self._savepoint()

    def _write_users(self, data: bytes) -> None:
        if len(data) > file_format.USERS_BYTES_MAX:
            raise ConfigurationError(
                f"users and roles take {len(data)} bytes; the limit of a backup is"
                f" {file_format.USERS_BYTES_MAX}: shorten the prefixes of roles"
            )
        step = file_format.USERS_FRAME_BYTES
        for start in range(0, len(data), step):
            self._write_frame(FrameKind.USERS, data[start : start + step], compress=self._compress)
        self._write_frame(FrameKind.USERS, b"")

    def start_over(self) -> None:
        """Discards all partitions written so far, because the cluster's snapshot was lost.

        The caller must then restart at the first partition.
        """
        if self._snapshot is None:
            raise InvariantViolation("only a snapshot backup can start over")
        self._roll_back_to(self._snapshot)
        self._open, self._sections = None, []

    def write_clocks(self, clocks_ms: Sequence[int]) -> None:
        """Writes the clock of each partition. If `header.has_clocks` is set, call this before the
        first section, also after `start_over`."""
        self._write_frame(FrameKind.CLOCKS, file_format.encode_clocks(clocks_ms))

    def begin_section(self, start: SectionStart) -> None:
        """Begins one partition's section of the file.

        If that section is already open, empties it.
        """
        if self._open is not None:
            before, savepoint = self._open
            if before.partition != start.partition:
                raise InvariantViolation("a section begins although another has not ended")
            self._roll_back_to(savepoint)
        self._open = start, self._savepoint()
        self._write_frame(FrameKind.SECTION_START, file_format.encode_start(start))

    def write_rows(self, rows: bytes) -> None:
        """Adds a verified chunk (codec/backup.py) to the partition that is being written."""
        self._write_frame(FrameKind.ROWS, rows, compress=self._compress)

    def end_section(self, end: SectionEnd) -> None:
        """Ends the data of the partition that is being written."""
        section, self._open = self._open, None
        if section is None:
            raise InvariantViolation("a section was ended without being begun")
        self._write_frame(FrameKind.SECTION_END, file_format.encode_end(end))
        start, savepoint = section
        self._sections.append(SectionSummary(savepoint.offset, start, end))
        if self._snapshot is None:
            self._settle()

    def finish(self) -> BackupFooter:
        """Writes the footer, and returns it."""
        records = sum(section.end.records for section in self._sections)
        footer = BackupFooter(tuple(self._sections), records, self.bytes, self._digest.intdigest())
        self._write_frame(FrameKind.FOOTER, file_format.encode_footer(footer))
        return footer

    def _savepoint(self) -> _Savepoint:
        return _Savepoint(self.bytes, self._digest.copy())

    def _roll_back_to(self, savepoint: _Savepoint) -> None:
        self._file.seek(savepoint.offset - self._streamed_bytes)
        self._file.truncate()
        self.bytes, self._digest = savepoint.offset, savepoint.digest_before.copy()

    def _settle(self) -> None:
        """Called when nothing that was written so far can be discarded any more."""

    def _write_frame(self, kind: FrameKind, payload: bytes, *, compress: bool = False) -> None:
        self._write(file_format.encode_frame(kind, payload, compress=compress))

    def _write(self, data: bytes) -> None:
        with errors_with_path(self._error_path):
            self._file.write(data)
        self._digest.update(data)
        self.bytes += len(data)


class BackupWriter(BackupEncoder):
    """Writes one backup to a path. Use it as a context manager; without `finish`, no file is left.

    The constructor raises ConfigurationError if the target exists, or if another process is writing
    a backup to it.
    """

    def __init__(self, path: Path, *, replace: bool = False, compress: bool = False) -> None:
        """With `replace`, an existing file at `path` is replaced once the new one is complete."""
        self._path = Path(os.path.realpath(path))
        self._replace = replace
        self.partial = self._path.with_name(self._path.name + ".partial")
        """The temporary path of the file while it is being written."""
        self._is_partial = False
        self._closing = ExitStack()
        stream = open_stream(path)
        self._stream = None if stream is None else self._closing.enter_context(stream)
        if self._stream is None:
            super().__init__(self._new_file(), self.partial, compress=compress)
        else:
            with self._closing:
                refuse_terminal(self._stream)
                self._closing = self._closing.pop_all()
            spool = tempfile.TemporaryFile()  # noqa: SIM115
            super().__init__(spool, Path(tempfile.gettempdir()), compress=compress)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_problem: object) -> None:
        # On a full disk, closing fails too, because it flushes the buffer.
        with suppress(OSError):
            self._file.close()
        with suppress(OSError), self._closing:
            if self._is_partial:
                self.partial.unlink(missing_ok=True)

    def finish(self) -> BackupFooter:
        """Completes, syncs and renames the file. Raises ConfigurationError if another file has
        taken the name in the meantime."""
        footer = super().finish()
        if self._stream is None:
            self._rename_into_place()
        else:
            self._settle()
            self._stream.flush()
        return footer

    def _new_file(self) -> BinaryIO:
        self._check_path_unused()
        try:
            file = self._closing.enter_context(exclusive_file(self.partial))
        except FileExistsError:
            raise ConfigurationError(
                f"{self.partial} exists: a backup to {self._path} is under way;"
                " delete it if none is"
            ) from None
        self._is_partial = True
        return file

    def _rename_into_place(self) -> None:
        sync_and_close(self._file, self.partial, self._path)
        self._check_path_unused()
        rename_durably(self.partial, self._path)
        self._is_partial = False

    def _settle(self) -> None:
        if self._stream is not None:
            self._file.seek(0)
            shutil.copyfileobj(self._file, self._stream)
            self._file.seek(0)
            self._file.truncate(0)
            self._streamed_bytes = self.bytes

    def _check_path_unused(self) -> None:
        if not self._replace and self._path.exists():
            raise ConfigurationError(f"{self._path} exists: choose another name, or give --force")
