"""Writes backup files. A file gets its final name only when it is complete and synced.

A stream cannot be rewound, so data wait in a temporary file while they may still be discarded. The
data of each partition (a section) wait until that partition is complete. If the backup is one
snapshot of the whole cluster, all data wait until the end.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Self

import xxhash

from kvstore.backup import file_format
from kvstore.backup.file_format import Footer, FrameKind, Header, SectionSummary
from kvstore.backup.places import complete, give_name, naming, stream_at
from kvstore.codec.backup import SectionEnd, SectionStart
from kvstore.errors import ConfigurationError, InvariantViolation
from kvstore.security.access import Access
from kvstore.security.access_format import encode_access


@dataclass(slots=True)
class _Mark:
    """A position in the file to which the writer can return."""

    offset: int
    digest_before: xxhash.xxh3_64


class BackupWriter:
    """Writes one backup file. Use it as a context manager; without `finish`, no file is left.

    The file has one *section* for each partition, and they must be written in partition order. The
    open section may be restarted, which discards its contents so far. The constructor raises
    ConfigurationError if the target or its temporary file already exists. All methods may raise
    OSError.
    """

    def __init__(self, path: Path, *, replace: bool = False, compress: bool = False) -> None:
        """With `replace`, an existing file at `path` is replaced once the new one is complete. With
        `compress`, rows are compressed with zlib."""
        self._path = Path(os.path.realpath(path))
        self._replace = replace
        self._compress = compress
        self.partial = self._path.with_name(self._path.name + ".partial")
        """The temporary path of the file while it is being written."""
        self._digest = xxhash.xxh3_64()
        self._open: tuple[SectionStart, _Mark] | None = None
        self._snapshot: _Mark | None = None
        """Where the first section begins, if the backup is a snapshot."""
        self._sections: list[SectionSummary] = []
        self._is_partial = False
        self.bytes = 0
        """The size of the file so far."""
        self._closing = ExitStack()
        stream = stream_at(path)
        self._stream = None if stream is None else self._closing.enter_context(stream)
        self._passed_on = 0
        """The number of bytes copied to the stream. The rest are still in the temporary file."""
        self._file: BinaryIO = (
            self._new_file() if self._stream is None else tempfile.TemporaryFile()  # noqa: SIM115
        )
        self._place = self.partial if self._stream is None else Path(tempfile.gettempdir())
        """The path that write errors report."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_problem: object) -> None:
        if self._is_partial:
            self.partial.unlink(missing_ok=True)
        # On a full disk, closing fails too, because it flushes the buffer.
        with suppress(OSError):
            self._file.close()
        with suppress(OSError):
            self._closing.close()

    def header(self, header: Header, users: Access | None = None) -> None:
        """Writes the header, and `users` if `header.has_users` is set. Call this once, before any
        other write."""
        if header.has_users != (users is not None):
            raise InvariantViolation("`users` does not match `header.has_users`")
        self._put(file_format.encode_prologue(header.format_version))
        self._frame(FrameKind.HEADER, file_format.encode_header(header))
        if users is not None:
            self._users(encode_access(users))
        if header.is_snapshot:
            self._snapshot = self._mark()

    def _users(self, data: bytes) -> None:
        if len(data) > file_format.USERS_BYTES_MAX:
            raise ConfigurationError(
                f"users and roles take {len(data)} bytes; the limit of a backup is"
                f" {file_format.USERS_BYTES_MAX}: shorten the prefixes of roles"
            )
        step = file_format.USERS_FRAME_BYTES
        for start in range(0, len(data), step):
            self._frame(FrameKind.USERS, data[start : start + step], compress=self._compress)
        self._frame(FrameKind.USERS, b"")

    def start_over(self) -> None:
        """Discards all partitions written so far, because the cluster's snapshot was lost.

        The caller must then restart at the first partition.
        """
        if self._snapshot is None:
            raise InvariantViolation("only a snapshot backup can start over")
        self._return_to(self._snapshot)
        self._open, self._sections = None, []

    def start(self, start: SectionStart) -> None:
        """Begins one partition's section of the file.

        If that section is already open, empties it.
        """
        if self._open is not None:
            before, mark = self._open
            if before.partition != start.partition:
                raise InvariantViolation("a section begins although another has not ended")
            self._return_to(mark)
        self._open = start, self._mark()
        self._frame(FrameKind.SECTION_START, file_format.encode_start(start))

    def rows(self, rows: bytes) -> None:
        """Adds a verified chunk (codec/backup.py) to the partition that is being written."""
        self._frame(FrameKind.ROWS, rows, compress=self._compress)

    def end(self, end: SectionEnd) -> None:
        """Ends the data of the partition that is being written."""
        section, self._open = self._open, None
        if section is None:
            raise InvariantViolation("a section was ended without being begun")
        self._frame(FrameKind.SECTION_END, file_format.encode_end(end))
        start, mark = section
        self._sections.append(SectionSummary(mark.offset, start, end))
        if self._snapshot is None:
            self._pass_on()

    def finish(self) -> Footer:
        """Completes, syncs and renames the file. Raises ConfigurationError if another file has
        taken the name in the meantime."""
        records = sum(section.end.records for section in self._sections)
        footer = Footer(tuple(self._sections), records, self.bytes, self._digest.intdigest())
        self._frame(FrameKind.FOOTER, file_format.encode_footer(footer))
        if self._stream is None:
            self._give_name()
        else:
            self._pass_on()
            self._stream.flush()
        return footer

    def _mark(self) -> _Mark:
        return _Mark(self.bytes, self._digest.copy())

    def _return_to(self, mark: _Mark) -> None:
        self._file.seek(mark.offset - self._passed_on)
        self._file.truncate()
        self.bytes, self._digest = mark.offset, mark.digest_before.copy()

    def _new_file(self) -> BinaryIO:
        self._check_free()
        try:
            # Create exclusively, or two writers would share the file and both rename it.
            file = open(self.partial, "xb", opener=_private)  # noqa: SIM115
        except FileExistsError:
            raise ConfigurationError(
                f"{self.partial} exists: a backup to {self._path} is under way, or was killed;"
                " delete it if none is"
            ) from None
        self._is_partial = True
        return file

    def _give_name(self) -> None:
        complete(self._file, self.partial, self._path)
        self._check_free()
        give_name(self.partial, self._path)
        self._is_partial = False

    def _pass_on(self) -> None:
        if self._stream is not None:
            self._file.seek(0)
            shutil.copyfileobj(self._file, self._stream)
            self._file.seek(0)
            self._file.truncate(0)
            self._passed_on = self.bytes

    def _check_free(self) -> None:
        if not self._replace and self._path.exists():
            raise ConfigurationError(f"{self._path} exists: choose another name, or give --force")

    def _frame(self, kind: FrameKind, payload: bytes, *, compress: bool = False) -> None:
        self._put(file_format.encode_frame(kind, payload, compress=compress))

    def _put(self, data: bytes) -> None:
        with naming(self._place):
            self._file.write(data)
        self._digest.update(data)
        self.bytes += len(data)


def _private(name: str, flags: int) -> int:
    """Opens a new file that only its owner may read."""
    return os.open(name, flags, 0o600)
