"""Format 2: the users of a backup, and a snapshot that starts over."""

import io
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.backup import file_format
from kvstore.backup.file_io import STDIO
from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupWriter
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.security.access import Access
from tests.backup.files import USERS, chunks_of, header, start, write_file, write_section
from tests.backup.fuzz import outcome

DATA = {b"key-%d" % number: b"v" for number in range(9)}


@pytest.mark.parametrize("users", [None, Access(), USERS])
@pytest.mark.parametrize("is_snapshot", [False, True])
def test_only_a_file_with_users_or_a_snapshot_needs_format_2(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, users: Access | None, is_snapshot: bool
) -> None:
    monkeypatch.setattr(file_format, "USERS_FRAME_BYTES", 50)
    write_file(tmp_path / "a", DATA, users=users, is_snapshot=is_snapshot)
    with BackupReader.open(tmp_path / "a") as reader:
        assert (reader.users, reader.header.is_snapshot) == (users, is_snapshot)
        assert sum(map(len, reader.chunks())) == len(DATA)
    assert (tmp_path / "a").read_bytes()[8] == (1 if users is None and not is_snapshot else 2)


def test_every_changed_byte_is_detected(tmp_path: Path) -> None:
    write_file(tmp_path / "a", {}, 1, users=USERS)
    file = (tmp_path / "a").read_bytes()
    for at in range(len(file)):
        assert outcome(file[:at] + bytes([file[at] ^ 1]) + file[at + 1 :]) != "whole"


def test_users_beyond_the_limit_are_neither_written_nor_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_file(tmp_path / "a", DATA, users=USERS)
    monkeypatch.setattr(file_format, "USERS_BYTES_MAX", 100)
    with pytest.raises(CorruptionError, match="exceed the size limit"):
        BackupReader.open(tmp_path / "a")
    with pytest.raises(ConfigurationError, match="the limit of a backup is 100"):
        write_file(tmp_path / "b", DATA, users=USERS)


@pytest.mark.parametrize("is_stream", [False, True])
def test_a_restarted_snapshot_keeps_nothing_of_earlier_attempts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_stream: bool
) -> None:
    write_file(tmp_path / "expected", DATA, users=USERS, is_snapshot=True)
    output = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", SimpleNamespace(buffer=output))
    with BackupWriter(STDIO if is_stream else tmp_path / "a") as writer:
        writer.write_header(replace(header(2), is_snapshot=True, has_users=True), USERS)
        for _ in range(2):
            write_section(writer, 0, 2, chunks_of(dict.fromkeys(DATA, b"lost"), 0, 2))
            writer.begin_section(start(1))
            writer.start_over()
        for partition in range(2):
            write_section(writer, partition, 2, chunks_of(DATA, partition, 2))
        writer.finish()
    written = output.getvalue() if is_stream else (tmp_path / "a").read_bytes()
    assert written == (tmp_path / "expected").read_bytes()
