"""Writes files, and returns what an import makes of them."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from kvstore.cli.files.transfer import _CHOICES
from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.files.input_file import InputFile
from kvstore.datatools.files.row_layout import FileLayout
from kvstore.datatools.files.row_reader import read_rows
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError


def rows_of(path: Path, layout: FileLayout) -> list[Row]:
    with InputFile(path) as file:
        return list(read_rows(file, layout))


def read(path: Path, data: str | bytes, **layout: Any) -> dict[str, str]:
    path.write_bytes(data.encode() if isinstance(data, str) else data)
    return {row.key.decode(): row.value.decode() for row in rows_of(path, FileLayout(**layout))}


def refusal(path: Path, data: str | bytes, **layout: Any) -> str:
    with pytest.raises(ConfigurationError) as caught:
        read(path, data, **layout)
    return str(caught.value).removeprefix(f"{path}, ")


def round_trip(path: Path, rows: dict[bytes, bytes], layout: FileLayout) -> dict[bytes, bytes]:
    ttls_ms = [number % 2 if layout.header else 0 for number in range(len(rows))]
    with row_writer(path, layout) as writer:
        for row, ttl_ms in zip(rows.items(), ttls_ms, strict=True):
            writer.write(*row, ttl_ms)
    if "--no-spreadsheet" in writer.import_options:  # for a cell such as '=1
        layout = replace(layout, spreadsheet=False)
    found = rows_of(path, layout)
    assert [row.ttl_ms for row in found] == ttls_ms
    return {row.key: row.value for row in found}


def layout_options(words: list[str]) -> dict[str, Any]:
    """Returns the fields of a layout that the switches of `kvstore import` in `words` set."""
    choices = {flag: {name: value} for flag, name, value, _help in _CHOICES}
    return {
        name: value for flag in " ".join(words).split() for name, value in choices[flag].items()
    }
