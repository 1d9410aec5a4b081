"""Reads the rows of CSV and TSV."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Final

from kvstore.console.printing import counted
from kvstore.datatools.files.row_formulas import unescape_formula
from kvstore.datatools.files.row_json import LineError, NumberedRow, parse_json
from kvstore.datatools.files.row_layout import (
    BASE64_PREFIX,
    COLUMNS_MAX,
    TTL_FIELD,
    FileFormat,
    FileLayout,
    RowMapper,
    abbreviated,
)
from kvstore.datatools.files.row_padding import SAMPLE_CHARACTERS, UnpaddedLines, sample_from

ROW_CHARACTERS_MAX: Final = 34 << 20
"""The size limit of a row. It fits a 16 MiB value of double quotes, with key and framing."""
_DELIMITED_SHARE: Final = 0.75
"""A character in this share of the rows may be the delimiter: the other rows may be mistyped."""
_COMMENT_HINT: Final = "if this line is a comment, remove the comments first, as with grep -v '^#'"
_SEP_DIRECTIVE: Final = re.compile(r'"?sep=([^"])"?\s*', re.IGNORECASE)
"""A first line that tells Excel the delimiter."""
_QUOTED: Final = re.compile(r'(?<![^\t,;|\r\n ])(?:"[^"]*+"?)++|"[^"\r\n]*+"')
"""Text in double quotes. Only a quote at the start of a cell can enclose a line break."""
_BASE64_CELL: Final = re.compile(re.escape(BASE64_PREFIX) + r'\s*+"[^"]*+"\s*+\}\s*+')
_NO_QUOTES_HINT: Final = "give --no-quotes if double quotes are ordinary characters in this file"
_APOSTROPHE_WARNING: Final = (
    "some cells have an apostrophe before a formula, which is stored; if `export --spreadsheet`"
    " wrote this file, import it with --spreadsheet"
)


def csv_rows(
    lines: Iterator[str],
    kind: FileFormat,
    layout: FileLayout,
    mapper: RowMapper,
    warn: Callable[[str], None],
) -> Iterator[NumberedRow]:
    """Yields each row of CSV or TSV as its line number and a dict of its cells by column name."""
    rows = _without_apostrophes(_cells(lines, kind, layout, warn), layout, warn)
    line, first = next(rows, (1, []))
    if not first:
        return
    if layout.header:
        names = _column_names(first, line, mapper)
        rows = _without_repeated_headers(rows, names, warn)
    else:
        # Do not assume that a third column holds TTLs: a wrong guess would make keys expire.
        names = ["key", "value"] if mapper.is_native else [str(n) for n, _ in enumerate(first, 1)]
        rows = chain([(line, first)], rows)
    for line, row in rows:
        if len(row) < len(names) or "".join(row[len(names) :]).strip(" "):
            hint = _width_advice(row, len(names), layout, mapper)
            cells, columns = counted(len(row), "cells"), counted(len(names), "columns")
            raise LineError(line, f"{cells} for {columns}: {hint}")
        yield line, dict(zip(names, map(_decode_cell, row), strict=False))


def _width_advice(row: list[str], columns: int, layout: FileLayout, mapper: RowMapper) -> str:
    """Says what to do about a row with more or fewer cells than `columns`."""
    if row[0].startswith("#"):
        return _COMMENT_HINT
    hint = "put a cell that holds the delimiter or a line break in double quotes"
    if layout.quotes is False:
        hint = "with --no-quotes, no cell can hold the delimiter or a line break"
    if len(row) < columns:
        return f"add any missing delimiter, or name the right one with --delimiter; {hint}"
    if sum(map(bool, row)) == columns:
        return f"{hint}; write one delimiter between two cells, as a second one adds an empty cell"
    if mapper.is_native and not layout.header:
        hint += "; to drop the other cells, choose columns by --key 1 and --value 2"
    return hint


def _without_repeated_headers(
    rows: Iterator[tuple[int, list[str]]], names: list[str], warn: Callable[[str], None]
) -> Iterator[tuple[int, list[str]]]:
    """Skips the headers of files that were joined. Raises LineError if their columns differ."""
    header = [name.casefold() for name in names]
    name_set = frozenset(header)
    for line, row in rows:
        # After a byte-order mark, the reader does not recognize the quotes of the first cell.
        first = row[0].removeprefix("\ufeff").strip('" ').casefold()
        if first in name_set:
            cells = [first, *(cell.strip().casefold() for cell in row[1 : len(header)])]
            if cells == header:
                warn("lines that repeat the header are skipped")
                continue
            if sorted(cells) == sorted(header):
                raise LineError(line, "a second header has another order: import each part alone")
        yield line, row


def _without_apostrophes(
    rows: Iterator[tuple[int, list[str]]], layout: FileLayout, warn: Callable[[str], None]
) -> Iterator[tuple[int, list[str]]]:
    """Undoes the escaping of `export --spreadsheet` if asked to, or else warns of escaped cells."""
    for line, row in rows:
        original = [unescape_formula(cell) if "'" in cell else cell for cell in row]
        if original != row and not layout.spreadsheet:
            warn(_APOSTROPHE_WARNING)
        yield line, original if layout.spreadsheet else row


def _cells(
    lines: Iterator[str], kind: FileFormat, layout: FileLayout, warn: Callable[[str], None]
) -> Iterator[tuple[int, list[str]]]:
    """Yields the rows that are not empty, each with its line."""
    before, first = -1, ""
    while _is_empty_line(first, layout):
        before, first = before + 1, next(lines, "")
        if not first:
            return
    first = first.removeprefix("\ufeff")
    delimiter = layout.delimiter or ("\t" if kind is FileFormat.TSV else None)
    if directive := _SEP_DIRECTIVE.fullmatch(first):
        before, first, delimiter = before + 1, next(lines, ""), directive[1]
    sample = [first]
    if delimiter is None:
        if not layout.header and (len(_delimiters_in(first)) > 1 or first.count('"') % 2):
            sample = sample_from(first, lines)
        delimiter = _detect_delimiter(sample, before + 1, layout, warn)
    quotes = layout.quotes is not False
    source = UnpaddedLines(
        chain(sample, lines), delimiter, warn, quotes=quotes, strips_spaces=layout.strips_spaces
    )
    source.is_at_header = layout.header
    reader = _RowReader(source, before, delimiter, quotes=quotes)
    # Many programs write TSV without quoting. An export, recognized by its TTL column, does quote.
    is_export = first.rstrip().endswith(f"\t{TTL_FIELD}")
    may_be_plain = layout.quotes is None and delimiter == "\t" and not is_export
    while (row := reader.next_row()) is not None:
        if may_be_plain and reader.has_joined_rows(len(row)):
            raise LineError(
                reader.line,
                f"double quotes join lines that look like rows of their own; {_NO_QUOTES_HINT}, or"
                " --quotes if they enclose cells",
            )
        if any(row) and not reader.is_blank:
            source.is_at_header = False
            yield reader.line, row
        elif len(row) > 1 and row[0]:
            warn("rows of only white space are skipped, unless their cells are in double quotes")


class _RowReader:
    """Splits lines into cells, and refuses a row before it takes too much memory."""

    def __init__(self, lines: UnpaddedLines, before: int, delimiter: str, *, quotes: bool) -> None:
        """Prepares to parse `lines`. `before` is the number of earlier lines in the file, and
        `quotes` says whether double quotes enclose cells."""
        self.line = before
        """The line in which the current row begins."""
        self.is_blank = False
        """Whether the current row has only white space and delimiters."""
        self._before = before
        self._delimiter = delimiter
        self._characters = self._delimiters = self._cells = self._lines = 0
        self._delimiter_counts: set[int] = set()
        """How many delimiters the lines of the current row have, except for empty lines."""
        end = re.escape(delimiter)
        cell = f'"(?:[^"]++|"")*+"|(?!")[^{end}]*+' if quotes else f"[^{end}]*+"
        self._cell = re.compile(f"(?:{cell}){end}")
        csv.field_size_limit(ROW_CHARACTERS_MAX)
        self._rows = csv.reader(
            map(self._check_line_limits, iter(lambda: lines.read(is_quoted=self._lines > 0), "")),
            delimiter=delimiter,
            strict=True,
            quoting=csv.QUOTE_MINIMAL if quotes else csv.QUOTE_NONE,
        )

    def next_row(self) -> list[str] | None:
        """Returns the cells of the next row, or None at the end. Raises LineError."""
        self.line = self._before + self._rows.line_num + 1
        self._characters = self._delimiters = self._cells = self._lines = 0
        self._delimiter_counts.clear()
        try:
            return next(self._rows, None)
        except csv.Error as problem:
            is_open = "expected after" not in str(problem)
            what = "a cell begins with a double quote and does not end" if is_open else str(problem)
            raise LineError(
                self.line,
                f"{what}; write double quotes within a quoted cell twice, or {_NO_QUOTES_HINT}",
            ) from None

    def has_joined_rows(self, cells: int) -> bool:
        """Returns whether the current row spans several lines that each look like a whole row of
        `cells` cells. A stray double quote has then probably joined them."""
        counts = self._delimiter_counts
        return self._lines > 1 and len(counts) == 1 and min(counts) >= cells - 1

    def _check_line_limits(self, text: str) -> str:
        self._characters += len(text)
        if self._characters > ROW_CHARACTERS_MAX:
            raise LineError(
                self.line,
                f"the row has more than {ROW_CHARACTERS_MAX} characters; look for a double quote"
                " that is not closed",
            )
        delimiters = text.count(self._delimiter)
        self._delimiters += delimiters
        if self._delimiters >= COLUMNS_MAX:  # most of them may be within quoted cells
            # Every line of a row but the first begins within a quoted cell.
            self._count_cells(f'"{text}' if self._lines else text)
        self._lines += 1
        self.is_blank = not text.replace(self._delimiter, "").strip()
        if delimiters or text.strip():
            self._delimiter_counts.add(delimiters)
        return text

    def _count_cells(self, text: str) -> None:
        at = 0
        while found := self._cell.match(text, at):
            at, self._cells = found.end(), self._cells + 1
            if self._cells >= COLUMNS_MAX:
                raise LineError(self.line, f"the row has more than {COLUMNS_MAX} cells")


def _is_empty_line(text: str, layout: FileLayout) -> bool:
    """Returns whether a line before the first row has no cells, whatever the delimiter is."""
    if text.strip("\ufeff\r\n\t ,;|"):
        return False
    return layout.header or len(_delimiters_in(text)) <= 1


def _delimiters_in(text: str) -> list[str]:
    """Returns the usual delimiters that occur in `text` outside double quotes, a tab first."""
    bare = _QUOTED.sub("", text[:SAMPLE_CHARACTERS])
    return [each for each in "\t,;|" if each in bare]


def _detect_delimiter(
    sample: list[str], line: int, layout: FileLayout, warn: Callable[[str], None]
) -> str:
    """Returns the delimiter of the rows in the lines `sample`. Of several, a tab wins."""
    rows = re.split("[\r\n]+", _QUOTED.sub("", "".join(sample)[:SAMPLE_CHARACTERS]))
    in_first = _delimiters_in(rows[0]) or [","]
    whole = [row for row in rows[:-1] if row.strip(" ")]
    enough = _DELIMITED_SHARE * len(whole)
    found = [each for each in in_first if sum(each in row for row in whole) >= enough] or in_first
    if len(found) > 1 and found[0] != "\t":
        choices = " or ".join(f"--delimiter '{each}'" for each in found)
        hint = f"; {_COMMENT_HINT}" * rows[0].startswith("#")
        raise LineError(line, f"several characters may be the delimiter: give {choices}{hint}")
    if len(in_first) > 1 and found != ["\t"] and not layout.header:
        warn(
            f"several characters may be the delimiter; if it is not {found[0]!r}, give --delimiter"
        )
    return found[0]


def _column_names(row: list[str], line: int, mapper: RowMapper) -> list[str]:
    """Returns the column names in `row`. Raises LineError if the import needs a column that is
    missing or has no name of its own."""
    names = [name.strip() for name in row]
    while names and not names[-1]:
        names.pop()
    names = mapper.field_names(names)
    for name, times in Counter(names).items():
        if times > 1 and mapper.uses(name):
            advice = "give each its own"
            if mapper.value_field is None:
                advice += ", or store one other column with --value"
            raise LineError(line, f"{times} columns have the name {abbreviated(name)!r}: {advice}")
    try:
        nested = [each for each in mapper.key_fields if each.partition(".")[0] in names]
        mapper.to_entry(dict.fromkeys(names + nested, "1"))
    except ValueError as problem:
        hint = "give --no-header if this line holds data, or delete it if it is a title"
        if row[0].startswith("#"):
            hint = _COMMENT_HINT
        elif len(names) == 1:
            hint += "; if it has several columns, name their delimiter with --delimiter"
        raise LineError(line, f"{problem}; {hint}") from problem
    return names


def _decode_cell(cell: str) -> object:
    """Decodes the notation that `row_writer` uses for bytes that are not UTF-8."""
    if cell.startswith(BASE64_PREFIX) and _BASE64_CELL.fullmatch(cell):
        with suppress(ValueError):
            return parse_json(cell)
    return cell
