"""Reads a table of text: finds its header and its rows, and names the cells."""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Final, override

from kvstore.codec.text import counted
from kvstore.datatools.files.row_base64 import decoded_cell
from kvstore.datatools.files.row_body import body_rows, trimmed
from kvstore.datatools.files.row_cells import (
    COMMENT_HINT,
    PLAIN_DELIMITERS,
    DelimitedRows,
    Row,
    read_opening,
)
from kvstore.datatools.files.row_doubts import Doubts
from kvstore.datatools.files.row_drawn import DATABASE_ADVICE, drawn_rows
from kvstore.datatools.files.row_escapes import cannot_be_escaped, unescaped
from kvstore.datatools.files.row_formulas import may_be_escaped_formula, unescape_formula
from kvstore.datatools.files.row_json import LineError, NumberedRow
from kvstore.datatools.files.row_layout import (
    BASE64_PREFIX,
    TTL_FIELD,
    FileFormat,
    FileLayout,
    RowMapper,
    abbreviated,
    empty_key_message,
)

_SQL_DUMP: Final = re.compile(r"--\s*\Z|COPY .* FROM stdin;\s*\Z")
"""The first line of pg_dump's output, or of a table within it."""
_SQL_DUMP_MESSAGE: Final = (
    "this looks like SQL from pg_dump: take out the rows of its first table with"
    r" awk '/^\\\./ {exit} rows; /^COPY / {rows = 1}', and import them with --no-header --escapes"
)


def table_rows(
    lines: Iterator[str],
    kind: FileFormat,
    layout: FileLayout,
    mapper: RowMapper,
    warn: Callable[[str], None],
) -> Iterator[NumberedRow]:
    """Yields each row of a table as its line number and a dict of its cells by column name."""
    if (opening := read_opening(lines, layout)) is None:
        return
    if _SQL_DUMP.match(opening.first):
        raise LineError(opening.line, _SQL_DUMP_MESSAGE)
    if rows := drawn_rows(opening, lines, layout, mapper.uses):
        table = _Table(next(rows), layout, mapper)
    else:
        source = DelimitedRows(opening, lines, kind, layout)
        if (first := next(rows := iter(source), None)) is None:
            return
        table = _DelimitedTable(first, source, layout, mapper)
        rows = body_rows(first, rows, source, layout, warn)
    for row in rows:
        yield row.line, table.fields(row)


class _Table:
    """Gives the cells of rows their names, and decodes those that an import uses."""

    def __init__(self, first: Row, layout: FileLayout, mapper: RowMapper) -> None:
        self._first, self._layout, self._mapper = first, layout, mapper
        if layout.header:
            names = _column_names(first, layout, mapper)
        else:
            # Do not assume that a third column holds TTLs: a wrong guess would make keys expire.
            numbers = [str(number) for number, _ in enumerate(first.cells, 1)]
            names = ["key", "value"] if mapper.is_native else numbers
        self._names = names
        self._used = {name: at for at, name in enumerate(names) if mapper.uses(name)}
        unnamed = [at for at, name in enumerate(names) if not name]
        self._spacers = unnamed if len(unnamed) > 1 and mapper.uses("") else []
        """Columns without a name that cannot be told apart. They may only be empty."""
        self._is_escaped = False
        self._needed = [name for name in mapper.key_fields if name in self._used]
        """The columns without which a line may be the rest of the value above it."""

    def fields(self, row: Row) -> dict[str, object]:
        """Returns the cells of `row` by their names. Raises LineError."""
        cells = row.cells
        fields: dict[str, object] = dict(zip(self._names, cells, strict=False))
        for name in self._needed:
            if not fields[name]:
                raise LineError(row.line, f"{empty_key_message(name)}, or {DATABASE_ADVICE}")
        for name, at in self._used.items():
            if self._is_escaped:
                fields[name] = _unescaped(cells[at], row.line)
            elif cells[at].startswith(("'", BASE64_PREFIX)):
                text = _without_apostrophe(cells[at], row.line, self._layout)
                fields[name] = decoded_cell(text, self._layout, self._mapper)
        if self._spacers:
            if any(cells[at] for at in self._spacers):
                message = _repeated_name_message("", len(self._spacers), self._mapper)
                raise LineError(row.line, message)
            del fields[""]
        return fields


class _DelimitedTable(_Table):
    """Also checks that the rows of CSV or TSV have one reading."""

    def __init__(
        self, first: Row, source: DelimitedRows, layout: FileLayout, mapper: RowMapper
    ) -> None:
        self._source = source
        self._doubts = Doubts(first, source.delimiter, layout, is_named=source.is_named)
        if layout.header:
            first = self._decoded_header(first, layout, mapper)
        super().__init__(first, layout, mapper)
        self._is_escaped = bool(layout.escapes)
        self._data = [at for name, at in self._used.items() if name != TTL_FIELD]
        if source.delimiter not in PLAIN_DELIMITERS:
            self._needed = []  # quotes keep the lines of a value together
        columns = len(self._names)
        self._header_cells = len(first.cells) if layout.header else columns
        is_tail_unused = not mapper.is_native and not mapper.uses("")
        self._widths = {columns, len(first.cells) if is_tail_unused else columns}
        """How many cells a row may fill. Unused columns at the end of the header need no name."""
        self._surplus: int | None = None
        """How many delimiters the first row has beyond those of the header."""

    def _decoded_header(self, header: Row, layout: FileLayout, mapper: RowMapper) -> Row:
        if layout.escapes:
            # MySQL does not escape its header.
            names = [name if cannot_be_escaped(name) else unescaped(name) for name in header.cells]
            return header._replace(cells=[name or "" for name in names])
        used = [at for at, name in enumerate(header.cells) if mapper.uses(name)]
        self._doubts.check(header._replace(has_spaces=False), used)
        return header

    @override
    def fields(self, row: Row) -> dict[str, object]:
        if len(row.cells) not in self._widths:
            self._check_width(row)
        self._doubts.check(row, self._data)
        if self._source.delimiter == "|":  # a stray tab is far more common than one in a value
            self._check_surplus(row)
        return super().fields(row)

    def _check_width(self, row: Row) -> None:
        cells, columns = row.cells, len(self._names)
        if len(cells) < columns or "".join(cells[columns:]).strip(" "):
            self._doubts.check(row._replace(has_spaces=False), range(len(cells)))
            counts = f"{counted(len(cells), 'cells')} for {counted(columns, 'columns')}"
            raise LineError(row.line, f"{counts}: {self._width_advice(row)}")

    def _check_surplus(self, row: Row) -> None:
        """Refuses a delimiter that ends only some rows, as it may be the end of a value."""
        surplus = max(0, len(row.cells) - self._header_cells)
        if self._surplus not in (None, surplus):
            raise LineError(
                row.line,
                "the row ends in a delimiter that may belong to a value: delete all such"
                f" delimiters, or {self._delimiter_advice()}",
            )
        self._surplus = surplus

    def _width_advice(self, row: Row) -> str:
        """Says what to do about a row with too many or too few cells."""
        cells, columns, hint = row.cells, len(self._names), self._delimiter_advice()
        if cells[0].startswith("#"):
            return f"{hint}; {COMMENT_HINT}"
        if len(cells) < columns:
            return f"add any missing delimiter, or name the right one with --delimiter; {hint}"
        if sum(map(bool, cells)) == columns:
            return (
                f"{hint}; write one delimiter between two cells, as a second one adds an empty cell"
            )
        if self._mapper.is_native and row is self._first:
            hint += "; to drop the other cells, choose columns by --key 1 --value 2"
        return hint

    def _delimiter_advice(self) -> str:
        """Says how to write a cell that holds the delimiter or a line break."""
        if self._is_escaped:
            return "put a backslash before a delimiter or a line break within a cell"
        advice = "put a cell that holds the delimiter or a line break in double quotes"
        if not self._source.quotes:
            advice = "with --no-quotes, no cell can hold the delimiter or a line break"
        if self._source.delimiter in PLAIN_DELIMITERS:
            advice += f"; from a database, {DATABASE_ADVICE}"
        return advice


def _repeated_name_message(name: str, times: int, mapper: RowMapper) -> str:
    advice = ", or store one other column with --value" * (mapper.value_field is None)
    return f"{times} columns have the name {abbreviated(name)!r}: give each its own{advice}"


def _column_names(header: Row, layout: FileLayout, mapper: RowMapper) -> list[str]:
    """Returns the column names in `header`. Raises LineError if the import needs a column that is
    missing or has no name of its own."""
    line, row = header.line, header.cells
    names = trimmed(list(map(unescape_formula, row)) if layout.spreadsheet else row)
    names = mapper.field_names(names)
    for name, times in Counter(names).items():
        if name and times > 1 and mapper.uses(name):
            raise LineError(line, _repeated_name_message(name, times, mapper))
        if mapper.uses(name) and not layout.escapes:
            _without_apostrophe(name, line, layout)
    try:
        mapper.check_columns(names)
    except ValueError as problem:
        raise LineError(line, f"{problem}{_header_advice(header, names, mapper)}") from problem
    return names


def _header_advice(header: Row, names: list[str], mapper: RowMapper) -> str:
    """Returns the end of the message about a line that lacks the expected names."""
    if not header.text or (mapper.is_native and {"key", "value"} <= set(names)):
        return ""  # the line is certainly a header
    if header.cells[0].startswith("#"):
        return f"; {COMMENT_HINT}"
    if template := mapper.template_option(names):
        return f"; put the names of fields in braces: {template}"
    options = mapper.options_without_header
    advice = f"; give {options} if this line holds data, or delete it if it is a title"
    if len(names) == 1:
        advice += "; if it has several columns, name their delimiter with --delimiter"
    return advice


def _unescaped(cell: str, line: int) -> str | None:
    try:
        return unescaped(cell)
    except ValueError as problem:
        raise LineError(line, str(problem)) from None


def _without_apostrophe(cell: str, line: int, layout: FileLayout) -> str:
    """Undoes the notation of `row_writer` for formulas. Raises LineError."""
    if layout.spreadsheet is None and may_be_escaped_formula(cell):
        raise LineError(
            line,
            "a cell has an apostrophe before a formula: give --spreadsheet if an export for"
            " spreadsheets has added it, or --no-spreadsheet if it is data",
        )
    return unescape_formula(cell) if layout.spreadsheet else cell
