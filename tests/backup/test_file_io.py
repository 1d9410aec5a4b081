"""Backups written to pipes, standard output, symlinks and existing files."""

import os
import stat
import threading
from pathlib import Path

import pytest

from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupWriter
from kvstore.codec.record import record_value
from tests.backup.files import chunks_of, header, start, write_file, write_section

DATA = {b"key%d" % number: b"value" * number for number in range(50)}


def data_in(path: Path) -> dict[bytes, bytes]:
    with BackupReader.open(path) as reader:
        return {key: record_value(record) for chunk in reader.chunks() for key, record in chunk}


def test_a_pipe_gets_the_same_bytes_as_a_file_even_if_a_section_restarts(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    got: list[bytes] = []
    reader = threading.Thread(target=lambda: got.append(pipe.read_bytes()))
    reader.start()
    with BackupWriter(pipe) as writer:
        writer.write_header(header(2))
        write_section(writer, 0, 2, chunks_of(DATA, 0, 2))
        writer.begin_section(start(1))
        writer.write_rows(next(chunks_of(DATA, 1, 2)))
        write_section(writer, 1, 2, chunks_of(DATA, 1, 2))
        writer.finish()
    reader.join()
    assert pipe.is_fifo()
    assert os.listdir(tmp_path) == ["pipe"]
    whole = tmp_path / "whole.backup"
    write_file(whole, DATA)
    assert got == [whole.read_bytes()]


def test_a_backup_can_be_written_to_standard_output(
    tmp_path: Path, capfdbinary: pytest.CaptureFixture[bytes]
) -> None:
    write_file(Path("-"), DATA)
    path = tmp_path / "a.backup"
    path.write_bytes(capfdbinary.readouterr().out)
    assert data_in(path) == DATA


def test_a_partial_file_is_readable_only_by_its_owner(tmp_path: Path) -> None:
    path = tmp_path / "a.backup"
    path.touch(mode=0o644)
    with BackupWriter(path, replace=True) as writer:
        assert stat.S_IMODE(writer.partial.stat().st_mode) == 0o600
        writer.write_header(header(1))
        write_section(writer, 0, 1, [])
        writer.finish()
    assert stat.S_IMODE(path.stat().st_mode) == 0o644


def test_the_target_of_a_symlink_is_replaced_and_keeps_its_mode(tmp_path: Path) -> None:
    target = tmp_path / "there" / "real.backup"
    target.parent.mkdir()
    target.touch(mode=0o600)
    link = tmp_path / "link.backup"
    link.symlink_to(target)
    with BackupWriter(link, replace=True) as writer:
        writer.write_header(header(1))
        write_section(writer, 0, 1, chunks_of(DATA, 0, 1))
        writer.finish()
    assert link.is_symlink()
    assert data_in(target) == DATA
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
