"""`kvstore restore --check` on compressed and piped backups."""

import gzip
import lzma
import os
import tempfile
from collections.abc import Callable
from compression import zstd
from pathlib import Path

import pytest

from tests.backup.files import write_file
from tests.conftest import Command, error_line

DATA = {b"key%d" % number: b"value" * 100 for number in range(50)}


@pytest.fixture
def whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> bytes:
    """The bytes of a valid backup. Temporary copies go to a separate folder."""
    (tmp_path / "copies").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "copies"))
    write_file(tmp_path / "a.backup", DATA)
    return (tmp_path / "a.backup").read_bytes()


@pytest.mark.parametrize("pack", [gzip.compress, lzma.compress, zstd.compress])
def test_a_compressed_backup_is_read(
    command: Command, tmp_path: Path, whole: bytes, pack: Callable[[bytes], bytes]
) -> None:
    path = tmp_path / "packed.backup"
    path.write_bytes(pack(whole))
    finished = command("restore", "--check", str(path))
    assert (finished.code, finished.err) == (0, "")
    assert finished.out.startswith(f"{path} is intact: 50 records".encode())
    path.write_bytes(pack(whole)[:-20])
    finished = command("restore", "--check", str(path))
    assert error_line(finished).startswith(f"{path}: the compressed data is damaged")
    assert finished.code == 1
    assert os.listdir(tmp_path / "copies") == []


def test_standard_input_is_read(
    command: Command, tmp_path: Path, whole: bytes, standard_input: Callable[[bytes], None]
) -> None:
    standard_input(whole)
    assert command("restore", "--check", "-").out.startswith(b"- is intact: 50 records")
    assert os.listdir(tmp_path / "copies") == []


@pytest.mark.parametrize("valid_bytes", [0, 16, 500, None])
def test_invalid_data_is_refused_before_the_rest_is_decompressed(
    command: Command, tmp_path: Path, whole: bytes, valid_bytes: int | None
) -> None:
    """The archive is cut short after 64 MiB of zeros, and the command does not get that far."""
    path = tmp_path / "endless.gz"
    zeros = gzip.compress(bytes(1 << 20))
    path.write_bytes(gzip.compress(whole[:valid_bytes]) + zeros * 64 + zeros[:-9])
    sentence = error_line(command("restore", "--check", str(path)))
    assert sentence.startswith(str(path))
    assert "compressed" not in sentence
