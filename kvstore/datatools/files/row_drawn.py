"""Reads the tables of psql and Markdown, which have bars between cells and a rule under the header.

They are drawn for the eye, so a cell that may not show its value is refused.
"""

import re
import unicodedata
from collections.abc import Callable, Iterator
from itertools import accumulate, chain, pairwise
from typing import Final, override

from kvstore.codec.text import counted
from kvstore.datatools.files.row_cells import ROW_CHARACTERS_MAX, Opening, Row
from kvstore.datatools.files.row_json import LineError
from kvstore.datatools.files.row_layout import COLUMNS_MAX, FileLayout, abbreviated

FOOTER: Final = re.compile(r"\((\d{1,18}) rows?( affected)?\)")
"""The line in which psql and sqlcmd count the rows."""
PSQL_ADVICE: Final = "write the table with psql --csv"
DATABASE_ADVICE: Final = f"{PSQL_ADVICE}, mysql --batch or sqlite3 -csv -header"
_PSQL_RULE: Final = re.compile(r"-++(?:\+-++)*+\s*+")
_MARKDOWN_RULE: Final = re.compile(r"(?=.*\|) *+\|?(?: *+:?-++:? *+(?:\||$))++\s*+")
_MARKDOWN_BAR: Final = re.compile(r"(?<!\\)\|")
_MARKDOWN_ESCAPE: Final = re.compile(r"\\([!-/:-@\[-`{-~])")
_PSQL_ESCAPE: Final = re.compile(r"\\(?:r|x[01][0-9A-F]|x7F|u00[89][0-9A-F])")
"""How psql shows control characters. It does not double the backslashes of a value."""
_NUMBER: Final = re.compile(r"-?(?:\$?\d[\d.,]*+(?:e[-+]\d++)?|Infinity)|NaN")
_TAB_COLUMNS: Final = 8
_OTHER_DRAWING: Final = re.compile(
    r"(?:(?:\+--|[┌╭╔][─═]|[+┌╔]?[-─═]\[ RECORD 1 \])[-+─-╿]*+|\* Record 1|\*++ 1\. row \*++)\s*+"
)
"""The first line of a table with a frame, or with a line for each cell."""
_OTHER_RULE: Final = re.compile(r"(?:[─═][─═┼╪╬╫ ]*+|--++(?: ++-++)++)\s*+")


def drawn_rows(
    opening: Opening, lines: Iterator[str], layout: FileLayout, uses: Callable[[str], bool]
) -> Iterator[Row] | None:
    """Returns the header and the rows, or None if the table is not drawn. Raises LineError if it is
    drawn in a style that cannot be read. `uses` says whether the import needs a column."""
    first, second = opening.first, opening.second
    if opening.delimiter in (None, "|") and layout.quotes is not True:
        source = chain([first, second], lines)
        is_one_column = first.startswith(" ") and len(first.rstrip("\r\n")) == len(second.strip())
        if _PSQL_RULE.fullmatch(second) and ("|" in first if "+" in second else is_one_column):
            return _Psql(layout, uses).rows(source, opening.line)
        # Without a border or padding, the second line may as well be a row of dashes.
        is_padded = first.startswith("|") or " |" in first + second or ":" in second
        if is_padded and _MARKDOWN_RULE.fullmatch(second):
            return _Markdown(layout, uses).rows(source, opening.line)
    has_columns = any(each in first for each in "\t,;") or opening.delimiter
    is_framed = _OTHER_DRAWING.fullmatch(first) is not None
    if is_framed or (not has_columns and _OTHER_RULE.fullmatch(second)):
        message = f"this style of table does not keep its values: {DATABASE_ADVICE}"
        raise LineError(opening.line, f"{message}, and choose no other style")
    return None


class _Drawing:
    """Reads one or more tables of a style. Methods raise LineError."""

    _RULE: re.Pattern[str]
    _WIDTH_ADVICE: str

    def __init__(self, layout: FileLayout, uses: Callable[[str], bool]) -> None:
        self._layout, self._uses = layout, uses
        self._names: list[str] = []
        self._line = 0

    def rows(self, lines: Iterator[str], first_line: int) -> Iterator[Row]:
        """Yields the first header, and the rows of all tables."""
        count, is_at_top, is_rule, used = 0, True, False, list[bool]()
        pairs = pairwise(chain(lines, [""]))
        for self._line, (whole, following) in enumerate(pairs, first_line):
            text = self._checked(whole)
            if is_rule or not text.strip():
                is_at_top, is_rule = not is_rule, False
            elif footer := FOOTER.fullmatch(text.rstrip()):
                if int(footer[1]) != count:
                    raise self._error(f"{counted(count, 'rows')} precede this count: {PSQL_ADVICE}")
                is_at_top = True
            elif self._RULE.fullmatch(following) and (is_at_top or self._repeats_header(text)):
                names = self._header(text, following.rstrip("\r\n"))
                if not self._names:
                    self._names, used = names, list(map(self._uses, names))
                    yield Row(self._line, names)
                elif names != self._names:
                    raise self._error("a second table has other columns: import each table alone")
                count, is_rule = 0, True
            else:
                count, is_at_top, cells = count + 1, False, self._cells(text, used)
                if any(cells):
                    yield Row(self._line, cells)

    def _checked(self, line: str) -> str:
        if len(line) > ROW_CHARACTERS_MAX or line.count("|") > COLUMNS_MAX:
            limits = f"{ROW_CHARACTERS_MAX} characters or {COLUMNS_MAX} bars"
            raise self._error(f"the row has more than {limits}")
        return line.lstrip("\ufeff").rstrip("\r\n")

    def _repeats_header(self, text: str) -> bool:
        return {each.strip() for each in text.split("|")} - {""} == set(self._names) - {""}

    def _cells(self, text: str, used: list[bool]) -> list[str]:
        cells = self._split(text)
        if len(cells) != len(used):
            counts = f"{counted(len(cells), 'cells')} for {counted(len(used), 'columns')}"
            raise self._error(f"{counts}: {self._WIDTH_ADVICE}")
        return [
            self._value(cell, at) if used[at] else cell.strip() for at, cell in enumerate(cells)
        ]

    def _error(self, message: str) -> LineError:
        return LineError(self._line, message)

    def _header(self, text: str, rule: str) -> list[str]:
        """Returns the names of the columns."""
        raise NotImplementedError

    def _split(self, text: str) -> list[str]:
        """Returns the cells of a row, with their padding."""
        raise NotImplementedError

    def _value(self, cell: str, at: int) -> str:
        """Returns the value that `cell` shows in the column `at`."""
        raise NotImplementedError


class _Markdown(_Drawing):
    _RULE = _MARKDOWN_RULE
    _WIDTH_ADVICE = r"write one cell for each column, and \| for a bar within a cell"
    _has_border = False

    @override
    def _header(self, text: str, rule: str) -> list[str]:
        self._has_border = text.lstrip().startswith("|")
        names = _MARKDOWN_BAR.split(text.strip())[self._has_border :]
        if names and not names[-1]:
            names.pop()
        # A backslash in a name is syntax, unless the user says otherwise.
        return [self._text(name, decodes=self._layout.escapes is not False) for name in names]

    @override
    def _split(self, text: str) -> list[str]:
        cells, columns = _MARKDOWN_BAR.split(text.strip()), len(self._names)
        if not cells[0] and (self._has_border or len(cells) > columns):
            del cells[0]
        return cells[:-1] if len(cells) > columns and not cells[-1] else cells

    @override
    def _value(self, cell: str, at: int) -> str:
        text = self._text(cell, decodes=bool(self._layout.escapes))
        if self._layout.escapes is None and (escape := _MARKDOWN_ESCAPE.search(text)):
            raise self._error(
                f"a cell has {escape[0]}: give --escapes to decode the escapes of Markdown, or"
                " --no-escapes if such backslashes are data"
            )
        return text

    @staticmethod
    def _text(cell: str, *, decodes: bool) -> str:
        text = cell.strip().replace(r"\|", "|")
        return _MARKDOWN_ESCAPE.sub(r"\1", text) if decodes else text


class _Psql(_Drawing):
    """A cell is a space, the padded value, and a space or a mark that the value goes on below."""

    _RULE = _PSQL_RULE
    _WIDTH_ADVICE = f"a value may have a bar or several lines, so {PSQL_ADVICE}"

    @override
    def _header(self, text: str, rule: str) -> list[str]:
        self._has_added_spaces = rule != rule.rstrip()
        """Whether an editor or a terminal has added spaces to the lines."""
        self._widths = [len(each) for each in rule.rstrip().split("+")]
        self._crosses = [at for at, character in enumerate(rule) if character == "+"]
        self._is_right_aligned: dict[int, bool] = {}
        return [name.strip() for name in self._split(text)]

    @override
    def _split(self, text: str) -> list[str]:
        parts = (text.rstrip(" ") if self._has_added_spaces else text).split("|")
        ends = accumulate(_width(part) + 1 for part in parts[:-1])
        bars = {end - 1: at for at, end in enumerate(ends, 1)}
        if all(cross in bars for cross in self._crosses):  # any other bar is data
            cuts = [0, *(bars[cross] for cross in self._crosses), len(parts)]
            cells = ["|".join(parts[start:end]) for start, end in pairwise(cuts)]
            if any(map(_goes_on, cells, self._widths)):
                raise self._error(f"a value goes on in the next line: {PSQL_ADVICE}")
            return cells
        # The row was edited, or goes on with a value in the line style old-ascii.
        is_continued = any(text[cross - 1 : cross + 2] in (" : ", " ; ") for cross in self._crosses)
        return [text] if is_continued else parts

    @override
    def _value(self, cell: str, at: int) -> str:
        is_last = at == len(self._widths) - 1
        text = cell.removeprefix(" ") if is_last else cell.removeprefix(" ").rstrip(" ")
        bare = text.strip(" ")
        if self._is_padding(text, at) or self._layout.strips_spaces:
            text = bare
        elif self._layout.strips_spaces is None and (text != bare or _may_show_tab(text)):
            raise self._error(
                f"the spaces in the cell {abbreviated(text)!r} may be padding or a tab:"
                f" {PSQL_ADVICE}, or give --strip-spaces or --keep-spaces"
            )
        if self._layout.escapes is not False and (escape := _PSQL_ESCAPE.search(text)):
            raise self._error(
                f"{escape[0]} may be how psql shows a control character: {PSQL_ADVICE}, or give"
                " --no-escapes if backslashes are data"
            )
        return text

    def _is_padding(self, text: str, at: int) -> bool:
        """Returns whether the spaces before `text` align a number, or a NULL among numbers."""
        bare = text.lstrip(" ")
        if not text:
            return False
        is_number = not bare or _NUMBER.fullmatch(bare) is not None
        may_be_right = is_number and len(text) == self._widths[at] - 2
        if may_be_right and text == bare:  # it fills the column, whatever the alignment is
            return False
        is_right = self._is_right_aligned.setdefault(at, may_be_right)
        if is_right and not may_be_right and not self._layout.strips_spaces:
            raise self._error(f"the spaces before an earlier value may be data: {PSQL_ADVICE}")
        return is_right and may_be_right


def _goes_on(cell: str, width: int) -> bool:
    """Returns whether `cell` has psql's mark for a further line in the place of its last space."""
    return cell.startswith(" ") and cell.endswith(("+", ".")) and _width(cell) == width


def _may_show_tab(text: str) -> bool:
    """Returns whether several spaces in `text` reach a tab stop, as psql shows a tab."""
    column = 0
    for part in re.split("( {2,})", text):
        start, column = column, column + _width(part)
        if part.startswith("  ") and (start + 1) // _TAB_COLUMNS < column // _TAB_COLUMNS:
            return True
    return False


def _width(text: str) -> int:
    """Returns how many columns of a terminal `text` takes, as psql counts them."""
    return len(text) if text.isascii() else sum(map(_character_width, text))


def _character_width(character: str) -> int:
    if unicodedata.category(character) in ("Mn", "Me", "Cf"):
        return 0
    return 2 if unicodedata.east_asian_width(character) in "WF" else 1
