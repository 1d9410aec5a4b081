"""Fits sentences and tables to the width of a terminal. Pipes and files get them unchanged."""

import re
import sys
import textwrap
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from kvstore.console.printing import for_terminal, print_message, write_line, write_table
from kvstore.security.redaction import redacted

_INDENT: Final = "  "
_COMMAND: Final = r"`[^`]+`|kvstore (?:'[^']*'|[^`:;,]|[:,](?=\S))*+$"
_UNBREAKABLE_SPACE: Final = "\0"
_COLUMN_GAP: Final = 3


def wrapped(text: str) -> list[str]:
    """Wraps `text` at words, and indents all lines but the first.

    A command stays on one line, so that it can be copied. Only one without options is wrapped if it
    is too long: the first part of another could run alone, and select more keys or another cluster.
    """
    width = max(_terminal_columns(), 20)

    def keep_whole(command: re.Match[str]) -> str:
        stays = " --" in command[0] or len(_INDENT + command[0]) < width
        return command[0].replace(" ", _UNBREAKABLE_SPACE) if stays else command[0]

    lines = textwrap.wrap(
        re.sub(_COMMAND, keep_whole, for_terminal(text).decode()),
        width,
        subsequent_indent=_INDENT,
        break_long_words=False,
        break_on_hyphens=False,
    )
    return [line.replace(_UNBREAKABLE_SPACE, " ") for line in lines]


def write_wrapped(text: str) -> None:
    """Writes a line to standard output. On a terminal, wraps it at words."""
    for line in wrapped(text) if sys.stdout.isatty() else [text]:
        write_line(line)


def print_wrapped_message(text: str) -> None:
    """Prints a message on standard error. On a terminal, wraps it at words."""
    if sys.stderr.isatty():
        sys.stderr.write("\n".join(wrapped(f"kvstore: {redacted(text)}")) + "\n")
    else:
        print_message(text)


def write_wide_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    """Prints a table of short cells. On a terminal that is too narrow, prints its columns in
    several tables, each of which repeats the first column. None is printed as a dash."""
    cells = [columns, *(["-" if each is None else str(each) for each in row] for row in rows)]
    widths = [max(map(len, column)) + _COLUMN_GAP for column in zip(*cells, strict=True)]
    room = _terminal_columns() - 1 if sys.stdout.isatty() else sum(widths)
    for chosen in _groups_of_columns(widths, room):
        head, *body = ([row[column] for column in chosen] for row in cells)
        write_table(head, body)


def _terminal_columns() -> int:
    import shutil  # noqa: PLC0415 - it loads four compression libraries

    return shutil.get_terminal_size().columns


def _groups_of_columns(widths: Sequence[int], room: int) -> Iterator[list[int]]:
    chosen = [0]
    for column in range(1, len(widths)):
        if len(chosen) > 1 and sum(widths[each] for each in (*chosen, column)) > room:
            yield chosen
            chosen = [0]
        chosen.append(column)
    yield chosen
