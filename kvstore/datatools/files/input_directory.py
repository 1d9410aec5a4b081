"""Reads a table that was saved as a directory of Parquet files, such as sales/land=Peru/0.parquet.

pyarrow.dataset is not used, because it reads the partition `zip=007` as the number 7.
"""

import math
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from stat import S_ISDIR, S_ISREG
from typing import Final
from urllib.parse import unquote_to_bytes

from kvstore.codec.text import to_json
from kvstore.datatools.files.input_file import InputFile
from kvstore.datatools.files.row_json import dump_json, parse_json
from kvstore.errors import ConfigurationError
from kvstore.small_files import file_mode

PARQUET_SIGNATURE: Final = b"PAR1"
_NULL: Final = "__HIVE_DEFAULT_PARTITION__"
_TABLE_LOGS: Final = {"_delta_log": "Delta Lake", ".hoodie": "Hudi"}
_NOTES: Final = re.compile(
    r"(readme|licen[cs]e|manifest)(\.\w+)?|.*(\.md|\.crc|_\$folder\$)", re.IGNORECASE
)
"""The names of files that accompany a table, and hold no rows."""


class InputDirectory:
    """The Parquet files under a directory. Raises OSError and ConfigurationError."""

    def __init__(self, path: Path) -> None:
        self.name = str(path)
        """The name of the directory, or of the file that is being read."""
        skipped: list[Path] = []
        files = list(_files(path, skipped))
        self._cells = {file: _partition_cells(file.relative_to(path)) for file in files}
        if not self._cells:
            raise ConfigurationError(f"{path} is a directory without Parquet files")
        self.size_bytes = sum(file.stat().st_size for file in self._cells)
        self.position_bytes = 0
        rows = self._cells.values()
        self._texts = {name for row in rows for name in row if not _is_scalar(row[name])}
        """The partition columns that hold text, and not numbers or booleans."""
        self.guessed_types = {
            name: "text" if name in self._texts else _scalar_type(cell)
            for row in rows
            for name, cell in row.items()
            if _may_be_scalar(cell)
        }
        """The type given to each partition column whose paths allow more than one."""
        self.warnings = list(_omissions(path, files, skipped))

    def __iter__(self) -> Iterator[tuple[InputFile, dict[str, object]]]:
        """Yields each file, with the cells that its path adds to its rows."""
        for path, cells in self._cells.items():
            for name in cells.keys() - self._texts:
                cells[name] = cells[name] and parse_json(str(cells[name]))
            self.name = str(path)
            with InputFile(path) as file:
                yield file, cells
            self.position_bytes += file.size_bytes or 0


def _files(directory: Path, skipped: list[Path]) -> Iterator[Path]:
    """Yields the files of a table in order, without markers and checksums such as _SUCCESS.

    Adds to `skipped` the files that are left out although they may hold rows.
    """
    for path in sorted(directory.iterdir()):
        if path.name in _TABLE_LOGS:
            raise ConfigurationError(
                f"{directory} is a table of {_TABLE_LOGS[path.name]}, whose files keep deleted"
                " rows; save it as plain Parquet first"
            )
        if path.name == "_temporary" and S_ISDIR(file_mode(path)) and _holds_files(path):
            raise ConfigurationError(
                f"{path} holds unfinished rows: wait until the table's writer has finished, or"
                " delete that folder to import the other rows"
            )
        if path.name.startswith(".") or (path.name.startswith("_") and "=" not in path.name):
            skipped += [
                each
                for each in (path, *sorted(path.rglob("*")))
                if each.suffix == ".parquet" and not each.is_dir()
            ]
        elif path.is_dir():
            yield from _files(path, skipped)
        elif _is_parquet(path):
            yield path
        elif not _NOTES.fullmatch(path.name):
            raise ConfigurationError(
                f"{path} is not Parquet, and a directory must hold only that; import the files one"
                " by one"
            )


def _holds_files(folder: Path) -> bool:
    """Returns whether a file lies below `folder`. Raises OSError if that is unknown.

    Follows no link to a folder, because such links can form a cycle.
    """
    return any(
        _holds_files(each) if S_ISDIR(each.lstat().st_mode) else S_ISREG(file_mode(each))
        for each in folder.iterdir()
    )


def _omissions(directory: Path, files: list[Path], skipped: list[Path]) -> Iterator[str]:
    """Yields warnings of the columns and rows that an import of `files` may lack."""
    folders = (folder for file in files for folder in file.relative_to(directory).parent.parts)
    if unnamed := next((folder for folder in folders if "=" not in folder), None):
        yield (
            f"folder names such as {unnamed} are not added to the rows; if they are partitions,"
            f" rename them as in COLUMN={unnamed}"
        )
    if skipped:
        more = f" and {len(skipped) - 1} more" if len(skipped) > 1 else ""
        yield (
            f"skipped {skipped[0].relative_to(directory)}{more}, as all readers of tables do; to"
            " import a file whose name begins with _ or a dot, rename it"
        )


def _is_parquet(path: Path) -> bool:
    if path.is_fifo():  # opening it would block
        return False
    with path.open("rb") as file:
        return file.read(len(PARQUET_SIGNATURE)) == PARQUET_SIGNATURE


def _partition_cells(file: Path) -> dict[str, object]:
    cells: dict[str, object] = {}
    for name, equals, text in (folder.partition("=") for folder in file.parent.parts):
        if equals:
            cell = None if text == _NULL else to_json(unquote_to_bytes(os.fsencode(text)))
            cells[unquote_to_bytes(os.fsencode(name)).decode(errors="replace")] = cell
    return cells


def _is_scalar(cell: object) -> bool:
    """Returns whether `cell` is null, or spells a finite number or a boolean just as JSON does."""
    with suppress(ValueError):
        value = parse_json(str(cell))
        if isinstance(value, int | float):
            return abs(value) < math.inf and dump_json(value) == cell
    return cell is None


def _may_be_scalar(cell: object) -> bool:
    """Returns whether `cell` may stand for a number or a boolean, as 1.50 and NaN do."""
    try:
        float(str(cell))
    except ValueError:
        return str(cell).lower() in ("true", "false")
    return True


def _scalar_type(cell: object) -> str:
    return "boolean" if cell in ("true", "false") else "number"
