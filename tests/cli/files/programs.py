"""Writes tables as psql, PostgreSQL, MySQL and other programs do, without running them.

test_database_tables.py compares these models with the programs that are installed.
"""

import re
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from kvstore.datatools.files.row_layout import FileFormat

Table = list[tuple[str | None, ...]]
"""A header and rows. None is NULL."""


@dataclass(frozen=True)
class Style:
    """A way to write a table."""

    write: Callable[[Table], str]
    answers: tuple[str, ...]
    """The options that are true of such a file."""
    null: str = ""
    """What an import stores for NULL, unless it decodes the escapes."""
    options: dict[str, object] = field(default_factory=dict)
    """What the user knows in advance, and tells the import."""
    hides: str = "(?!)"
    """Matches the values that the file does not tell from others."""


def lines(table, cell, delimiter, ending="\n"):
    return "".join(delimiter.join(map(cell, row)) + ending for row in table)


def plain(table, delimiter, null=""):
    return lines(table, lambda text: null if text is None else text, delimiter)


def escaped(table, escapes, delimiter="\t", null=r"\N", ending="\n", quote=""):
    """`escapes` maps each character that is escaped to the one after the backslash."""
    codes = {ord(each): f"\\{letter}" for each, letter in ({"\\": "\\"} | escapes).items()}

    def cell(text):
        return null if text is None else quote + text.translate(codes) + quote

    return lines(table, cell, delimiter, ending)


USUAL = {"\t": "t", "\n": "n", "\r": "r"}
CONTROLS = USUAL | {"\b": "b", "\f": "f"}


def copy(table, delimiter="\t"):
    return escaped(table, {delimiter: delimiter} | CONTROLS | {"\v": "v"}, delimiter)


def outfile(table, delimiter="\t", ending="\n", quote=""):
    special = (quote or delimiter, ending[0])
    escapes = {each: each for each in special} | {"\0": "0"}
    return escaped(table[1:], escapes, delimiter, ending=ending, quote=quote)


def batch(table):
    escapes = {"\t": "t", "\n": "n", "\0": "0"}
    return plain(table[:1], "\t") + escaped(table[1:], escapes, null="NULL")


def csv(table, quotes_empty=False):
    def cell(text):
        needs_quotes = text == r"\." or re.search('[,"\r\n]', text or "")
        if needs_quotes or (quotes_empty and text == ""):
            return '"' + text.replace('"', '""') + '"'
        return text or ""

    return lines(table, cell, ",")


def copy_csv(table):
    return csv(table, quotes_empty=True).replace('"\\."', "\\.")


def footer(table):
    return "(1 row)\n" if len(table) == 2 else f"({len(table) - 1} rows)\n"


def width(text):
    return sum(
        0 if unicodedata.combining(each) else 1 + (unicodedata.east_asian_width(each) in "WF")
        for each in text
    )


def screen_lines(text):
    """Returns the lines in which psql shows a value."""
    found = [""]
    for each in text or "":
        if each == "\n":
            found.append("")
        elif each == "\t":
            found[-1] += " " * (8 - width(found[-1]) % 8)
        else:
            found[-1] += r"\r" if each == "\r" else each if each >= " " else f"\\x{ord(each):02X}"
    return found


def aligned(table):
    header, *rows = [list(map(screen_lines, row)) for row in table]
    columns = zip(header, *rows, strict=True)
    sizes = [max(width(line) for cell in column for line in cell) for column in columns]
    names = []
    for (name,), size in zip(header, sizes, strict=True):
        left, odd = divmod(size - width(name), 2)
        names.append(f" {' ' * left}{name}{' ' * (left + odd)} ")
    text = "|".join(names) + "\n" + "+".join("-" * (size + 2) for size in sizes) + "\n"
    for row in rows:
        for at in range(max(map(len, row))):
            cells = []
            for column, (cell, size) in enumerate(zip(row, sizes, strict=True), 1):
                line, goes_on = cell[at] if at < len(cell) else "", at + 1 < len(cell)
                end = " " * (size - width(line)) + " +"[goes_on]
                cells.append(f" {line}{end * (goes_on or column < len(row))}")
            text += "|".join(cells) + "\n"
    return text + footer(table) + "\n"


def markdown(table, special=r"\|", border="|"):
    def row(cells):
        texts = (re.sub(special, r"\\\g<0>", each or "").replace("\n", "<br>") for each in cells)
        return f"{border} {' | '.join(texts)} {border}\n"

    return row(table[0]) + row(["---"] * len(table[0])) + "".join(map(row, table[1:]))


CSV = ("--no-escapes", "--keep-spaces", "--no-spreadsheet")
PLAIN = ("--no-quotes", *CSV)
ESCAPED = ("--escapes --no-quotes", "--escapes", "--no-quotes", "--no-spreadsheet", "--keep-spaces")
NO_HEADER = {"header": False, "format": FileFormat.CSV}
VALID_CSV = r'(?s:^".*""|^".*[\t|\r\n\x01]|^"$)'
"""A value that begins with a quote, and whose further text would need the quotes in CSV."""
LAST_RETURN = r"\r\Z"
"""At the end of a row, a carriage return looks like the line ending of Windows."""
HIDDEN_BY_MARKDOWN = r"^\s|\s\Z|[\r\n]"

STYLES = {
    "psql": Style(aligned, ("--no-spreadsheet",), hides=r" \Z|\t|^ +[-\d.,]+\Z"),
    "psql -A": Style(lambda table: plain(table, "|") + footer(table), PLAIN),
    "psql -A -F tab": Style(lambda table: plain(table, "\t") + footer(table), PLAIN),
    "psql --csv": Style(csv, CSV),
    "COPY": Style(copy, ESCAPED, hides=VALID_CSV),
    "COPY without a header": Style(
        lambda table: copy(table[1:]),
        ESCAPED,
        options=NO_HEADER | {"delimiter": "\t"},
        hides=VALID_CSV,
    ),
    "COPY with bars": Style(partial(copy, delimiter="|"), ESCAPED, hides=VALID_CSV),
    "COPY with commas": Style(partial(copy, delimiter=","), ESCAPED, hides='^"'),
    "COPY as CSV": Style(copy_csv, CSV),
    "mysql --batch": Style(batch, ESCAPED, "NULL", hides=f"{VALID_CSV}|{LAST_RETURN}"),
    "mysql --raw": Style(
        lambda table: plain(table, "\t", "NULL"),
        PLAIN,
        "NULL",
        hides=rf"{VALID_CSV}|[\t\r\n]\s*\Z|^\s*[\r\n]",
    ),
    "mysql OUTFILE": Style(
        outfile,
        ESCAPED,
        options=NO_HEADER | {"delimiter": "\t"},
        hides=f"{VALID_CSV}|{LAST_RETURN}",
    ),
    "mysql OUTFILE as CSV": Style(
        partial(outfile, delimiter=",", ending="\r\n", quote='"'),
        ("--escapes --quotes", "--no-spreadsheet"),
        options=NO_HEADER | {"delimiter": ","},
    ),
    "ClickHouse": Style(
        partial(escaped, escapes=CONTROLS | {"\0": "0", "'": "'"}), ESCAPED, hides=VALID_CSV
    ),
    "Hive": Style(
        lambda table: escaped(table[1:], {"\1": "\1", "\n": "n", "\r": "r"}, "\1"),
        ESCAPED,
        options=NO_HEADER | {"delimiter": "\1"},
        hides=VALID_CSV,
    ),
    "jq @tsv": Style(partial(escaped, escapes=USUAL, null=""), ESCAPED, hides=VALID_CSV),
    "Markdown": Style(markdown, CSV, hides=HIDDEN_BY_MARKDOWN),
    "Markdown without a border": Style(partial(markdown, border=""), CSV, hides=HIDDEN_BY_MARKDOWN),
    "Markdown with escapes": Style(
        partial(markdown, special=r"[|\\*_\[\]]"), ESCAPED, hides=HIDDEN_BY_MARKDOWN
    ),
}
