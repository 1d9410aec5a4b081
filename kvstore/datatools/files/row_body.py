"""Tells the rows of CSV and TSV from repeated headers, rules and counts of rows."""

import re
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

from kvstore.datatools.files.row_cells import DelimitedRows, Row
from kvstore.datatools.files.row_drawn import FOOTER, PSQL_ADVICE
from kvstore.datatools.files.row_json import LineError
from kvstore.datatools.files.row_layout import FileLayout

_RULE: Final = re.compile(" *+-++ *+")
_LINE: Final = re.compile(" *+--[-+ ]*+")


def body_rows(
    first: Row,
    rows: Iterator[Row],
    source: DelimitedRows,
    layout: FileLayout,
    warn: Callable[[str], None],
) -> Iterator[Row]:
    """Yields the rows of data among `first` and the following `rows`. Raises LineError."""
    body = _Body(first, source, layout)
    rows = body.without_headers(rows) if layout.header else chain([first], rows)
    yield from body.without_footers(rows)
    if body.rule_line:
        warn(f"line {body.rule_line} is left out as sqlcmd's rule; if it is data, move it down")


def trimmed(header: list[str]) -> list[str]:
    """Returns the names in `header`, without the empty ones at its end."""
    names = [name.strip() for name in header]
    while names and not names[-1]:
        names.pop()
    return names


class _Body:
    def __init__(self, first: Row, source: DelimitedRows, layout: FileLayout) -> None:
        self.rule_line = 0
        """The line of a skipped rule that no count of rows has confirmed."""
        self._first, self._source, self._layout = first, source, layout
        self._header = trimmed(first.cells)
        self._next_line = first.line + layout.header
        """Where the next row begins, if each row takes one line and no line is blank."""

    def without_headers(self, rows: Iterator[Row]) -> Iterator[Row]:
        """Skips the rule under the header, and the headers of files that were joined."""
        header = self._header
        folded = [name.casefold() for name in header]
        names, is_at_top = frozenset(header), True
        for row in rows:
            if is_at_top and self._is_rule(row):
                is_at_top = False
                continue
            is_at_top = False
            if row.has_mark or row.cells[0].strip() in names:
                cells, expected = trimmed(row.cells), header
                if row.has_mark:  # another file begins here; elsewhere, another case makes data
                    cells, expected = [cell.casefold() for cell in cells], folded
                if is_at_top := cells == expected:
                    self._next_line = row.line + 1
                    continue
                if sorted(cells) == sorted(expected):
                    message = "a second header has another order: import each part alone"
                    raise LineError(row.line, message)
            yield row

    def _is_rule(self, row: Row) -> bool:
        """Returns whether `row` underlines the header. Refuses dashes that may well be data."""
        cells = trimmed(row.cells)
        if len(row.cells) == 1 < len(self._header):
            return _LINE.fullmatch(row.cells[0]) is not None
        if len(cells) != len(self._header) or not all(map(_RULE.fullmatch, cells)):
            return False
        excess = [len(cell) - len(name) for cell, name in zip(cells, self._header, strict=True)]
        is_short = all(len(cell) == 1 for cell in cells)
        if is_short or self._layout.escapes or any(row.quoted()):
            return False
        if not any(excess) or (self._source.source.is_padded and min(excess) >= 0):
            self.rule_line = row.line  # sqlcmd's dashes are as wide as the column
            return True
        raise LineError(
            row.line,
            "the line has only dashes: delete it if it is a rule, or move it down if it is data",
        )

    def without_footers(self, rows: Iterator[Row]) -> Iterator[Row]:
        """Skips a line such as "(2 rows)" if that many rows precede it.

        psql's count shows that the file has no quotes, so the rows must have been plain lines.
        """
        count, has_quotes, is_irregular = 0, False, False
        columns, has_return = len(self._first.cells), self._first.text.endswith("\r\n")
        for row in rows:
            is_irregular |= row.line != self._next_line
            self._next_line = row.line + 1
            footer = FOOTER.fullmatch(row.cells[0]) if len(row.cells) == 1 else None
            if footer is None or (int(footer[1]) != count and (columns == 1 or footer[2])):
                count += 1
                ends_in_return = not has_return and row.text.endswith("\r\n")
                is_irregular |= len(row.cells) != columns or ends_in_return
                has_quotes = has_quotes or ('"' in row.text and any(row.quoted()))
                yield row
                continue
            is_psql = not footer[2] and not self._layout.quotes
            if is_psql and has_quotes:
                raise LineError(row.line, "psql -A has put no cell in quotes: give --no-quotes")
            if int(footer[1]) != count or (is_psql and is_irregular):
                raise LineError(
                    row.line,
                    "the lines before this count are not that many plain rows, as if a value had"
                    f" a delimiter or a line break: {PSQL_ADVICE}",
                )
            count, has_quotes, is_irregular, self.rule_line = 0, False, False, 0
