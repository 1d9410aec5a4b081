"""Stored values cannot control the terminal to which they are exported."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore.backup.writer import BackupWriter
from kvstore.datatools.files.row_layout import FileFormat, FileLayout
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError

CODES = "\x1b]0;title\x07 \x9b2J \u202e"


@pytest.fixture
def terminal() -> Iterator[tuple[int, Path]]:
    screen, device = os.openpty()
    yield screen, Path(os.ttyname(device))
    os.close(screen)
    os.close(device)


@pytest.mark.parametrize("kind", ["csv", "tsv", "json", "jsonl"])
def test_a_terminal_gets_escapes_and_a_file_the_text(
    terminal: tuple[int, Path], tmp_path: Path, kind: str
) -> None:
    screen, device = terminal
    for path in (device, tmp_path / "file"):
        with row_writer(path, FileLayout(format=FileFormat(kind))) as writer:
            writer.write(CODES.encode(), f"{CODES} end".encode())
    shown = b""
    while b"end" not in shown:
        shown += os.read(screen, 4096)
    assert b"\\u009b2J \\u202e" in shown
    assert set(shown.decode()).isdisjoint("\x1b\x07\x9b\u202e")
    assert "\x9b2J \u202e" in (tmp_path / "file").read_text()


def test_binary_formats_refuse_a_terminal(terminal: tuple[int, Path]) -> None:
    parquet = FileLayout(format=FileFormat.PARQUET)
    with pytest.raises(ConfigurationError, match="terminal"), row_writer(terminal[1], parquet):
        pass
    with pytest.raises(ConfigurationError, match="terminal"):
        BackupWriter(terminal[1])
