"""Refuses the cells of CSV and TSV that have two readings, and names the option for each.

The same text means different values if psql, MySQL or a spreadsheet has written it.
"""

import re
from collections.abc import Iterable
from typing import Final

from kvstore.datatools.files.row_cells import PLAIN_DELIMITERS, Row
from kvstore.datatools.files.row_escapes import END_OF_DATA, NULL, cannot_be_escaped, may_be_escaped
from kvstore.datatools.files.row_json import LineError
from kvstore.datatools.files.row_layout import TTL_FIELD, FileLayout, abbreviated

MISTAKABLE: Final = re.compile(r"^([\s\ufeff{\[]|sep=)|[\t,;|]|\s$", re.IGNORECASE)
"""Text that a reader could mistake for a delimiter, for blanks around a cell, or for JSON."""
_ROW_START: Final = re.compile(r"\ufeff|sep=|\s+\Z", re.IGNORECASE)
_NATIVE_HEADER: Final = ["key", "value", TTL_FIELD]
_ESCAPES_ADVICE: Final = (
    "give --escapes to decode the text of PostgreSQL's COPY, MySQL and the like (--escapes --quotes"
    " if double quotes enclose cells), or --no-escapes if backslashes are data"
)


def needs_quotes(cell: str, delimiter: str, *, is_first: bool) -> bool:
    """Returns whether only double quotes keep `cell` whole. As the first cell of a row, it could
    also pass for a byte-order mark, a directive or a blank line."""
    if '"' in cell or delimiter in cell or "\n" in cell or "\r" in cell:
        return True
    return is_first and _ROW_START.match(cell) is not None


def may_own_quotes(cell: str, delimiter: str, *, is_first: bool) -> bool:
    """Returns whether the double quotes around `cell` may be data, as the cell needs none."""
    return delimiter in PLAIN_DELIMITERS and not needs_quotes(cell, delimiter, is_first=is_first)


class Doubts:
    """Checks the rows of one file. Methods raise LineError."""

    def __init__(self, first: Row, delimiter: str, layout: FileLayout, *, is_named: bool) -> None:
        """`is_named` says that the delimiter is given as it is for the import of an export."""
        self._delimiter, self._layout = delimiter, layout
        self._header_line = first.line if layout.header else None
        self._first_data_line = first.line + layout.header
        self._is_export = layout.header and first.cells[-1] == TTL_FIELD
        self._is_native_csv = first.cells == _NATIVE_HEADER and delimiter not in PLAIN_DELIMITERS
        self._columns = len(first.cells)
        self._may_have_escapes = layout.escapes is None
        quoted = first.quoted()
        is_from_spreadsheet = first.text.endswith(("\r", "\r\n"))
        self._has_quotes = is_from_spreadsheet or (any if layout.header else all)(quoted)
        """Whether a row has shown that the file's writer puts cells in quotes."""
        self._may_be_careful = is_named and delimiter in PLAIN_DELIMITERS and layout.quotes is None
        """Whether the writer may quote all mistakable text, as exports and spreadsheets do."""
        self._punctuation = re.compile(f"[{'",;|'.replace(delimiter, '')}]")
        self._trusted: LineError | None = None
        """The error for the first cell whose quotes only such a writer explains."""

    def check(self, row: Row, used: Iterable[int]) -> None:
        """Checks the cells of `row` at the positions `used`."""
        layout, text = self._layout, row.text
        if self._is_export and not row.cells[-1] and len(row.cells) == self._columns:
            self._may_have_escapes = False  # a database would write NULL for the missing TTL
        if self._may_be_careful and self._punctuation.search(text):
            self._check_care(row)
        if self._may_have_escapes and "\\" in text:
            self._check_escapes(row, used)
        if layout.quotes is None and '"' in text:
            self._check_quotes(row, used)
        if row.has_spaces:
            for at in used:
                _check_spaces(row.cells[at], row.line)

    def _check_escapes(self, row: Row, used: Iterable[int]) -> None:
        cells, quoted = row.cells, row.quoted()
        # MySQL does not escape its header, so only a row proves that backslashes are data.
        if row.line != self._header_line and any(map(cannot_be_escaped, cells)):
            self._may_have_escapes = False
            return
        # An escaped delimiter in any cell moves the cells after it.
        cut = (at for at, cell in enumerate(cells) if cell.endswith("\\"))
        for at in (*used, *cut):
            cell = cells[at]
            if self._is_from_export(row) and (quoted[at] or self._is_native_csv):
                is_doubtful = False
            elif cell == NULL and not quoted[at]:
                # With --no-quotes, the file is plain text, such as the tables of IMDb.
                is_doubtful = self._layout.quotes is not False
            else:
                is_end = row.text.rstrip("\r\n") == END_OF_DATA
                is_doubtful = is_end or may_be_escaped(cell, is_quoted=quoted[at])
            if is_doubtful:
                message = f"the cell {_shown(cell)} may have escapes: {_ESCAPES_ADVICE}"
                raise LineError(row.line, message)

    def _check_quotes(self, row: Row, used: Iterable[int]) -> None:
        if self._layout.escapes:
            is_csv = self._delimiter not in PLAIN_DELIMITERS
            found = (at for at in used if is_csv and row.cells[at].startswith('"'))
        elif self._delimiter not in PLAIN_DELIMITERS or self._is_known_to_quote(row):
            return
        else:
            quoted, delimiter = row.quoted(), self._delimiter
            found = (
                at
                for at in used
                if quoted[at] and may_own_quotes(row.cells[at], delimiter, is_first=not at)
            )
        for cell in (row.cells[at] for at in found):
            if not (self._may_be_careful and MISTAKABLE.search(cell)) or self._may_be_escaped(cell):
                raise _quotes_error(cell, row.line)
            self._trusted = self._trusted or _quotes_error(cell, row.line)

    def _may_be_escaped(self, cell: str) -> bool:
        return self._may_have_escapes and may_be_escaped(cell, is_quoted=False)

    def _check_care(self, row: Row) -> None:
        """Punctuation outside quotes shows that the writer had no reason to quote other cells."""
        cells = zip(row.cells, row.quoted(), strict=True)
        if any(not is_quoted and self._punctuation.search(cell) for cell, is_quoted in cells):
            self._may_be_careful = False
            if self._trusted:
                raise self._trusted

    def _is_known_to_quote(self, row: Row) -> bool:
        """Returns whether the writer of `row` may have quoted more cells than it had to."""
        is_blank = not "".join(row.cells).strip()
        if row.line == self._first_data_line and len(row.cells) > 1:
            self._has_quotes |= all(row.quoted())  # COPY's FORCE_QUOTE leaves the header bare
        return self._has_quotes or is_blank or self._is_from_export(row)

    def _is_from_export(self, row: Row) -> bool:
        """Returns whether `row` ends in a TTL as an export writes it, and not in a NULL."""
        return self._is_export and not row.cells[-1].strip("0123456789")


def _quotes_error(cell: str, line: int) -> LineError:
    return LineError(
        line,
        f"the double quotes of the cell {_shown(cell)} may be data: give --no-quotes for the output"
        " of psql -A, --escapes --no-quotes for that of COPY or MySQL, or --quotes if they enclose"
        " cells",
    )


def _check_spaces(cell: str, line: int) -> None:
    if cell != cell.strip(" "):
        raise LineError(
            line,
            f"the cell {abbreviated(cell)!r} has spaces around it: give --strip-spaces to remove"
            " such spaces, or --keep-spaces if they are data",
        )


def _shown(cell: str) -> str:
    """Returns `cell` for a message, with its backslashes as they are in the file."""
    return f"'{abbreviated(cell)}'" if cell.isprintable() else repr(abbreviated(cell))
