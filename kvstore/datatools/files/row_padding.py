"""Removes the padding of CSV: the spaces that people and editors put around cells.

A file is *padded* if its header, or a quoted cell, has spaces around it. Programs write neither,
and the spaces that they write are data.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final

from kvstore.datatools.files.row_layout import COLUMNS_MAX

SAMPLE_CHARACTERS: Final = 1 << 20
_SAMPLE_LINES: Final = 100
_SPACES_WARNING: Final = (
    "spaces around cells are stored as part of the cells; give --strip-spaces to remove them, or"
    " --keep-spaces if they are data"
)
_PADDING_WARNING: Final = (
    "spaces around cells are removed, because the header or a quoted cell has them; give"
    " --keep-spaces if they are data, or else --strip-spaces"
)
_QUOTED_PADDING_WARNING: Final = (
    "spaces around quoted cells are removed, and those around other cells are stored; give"
    " --strip-spaces or --keep-spaces to treat all cells alike"
)


def sample_from(first: str, lines: Iterator[str]) -> list[str]:
    """Returns the line `first`, and enough of the following `lines` to recognize their dialect."""
    sample = [first]
    while len(sample) < _SAMPLE_LINES and sum(map(len, sample)) < SAMPLE_CHARACTERS:
        if not (text := next(lines, "")):
            break
        sample.append(text)
    return sample


class UnpaddedLines:
    """The lines of a CSV file, without the spaces around cells if the file is padded.

    Unless `strips_spaces` says so, that is guessed once, from a sample that begins at the first
    line with such spaces. Earlier lines are the same either way, so the guess holds for all lines.
    """

    def __init__(
        self,
        lines: Iterator[str],
        delimiter: str,
        warn: Callable[[str], None],
        *,
        quotes: bool,
        strips_spaces: bool | None,
    ) -> None:
        self.is_at_header = False
        self._lines, self._delimiter, self._warn = lines, delimiter, warn
        self._is_padded = strips_spaces
        self._may_strip = strips_spaces is not False and delimiter != " "
        if delimiter == "\t" and strips_spaces is None:
            self._may_strip = False
        ends = re.escape(delimiter) + r"\r\n"
        quoted = '"(?:[^"]++|"")*+"?|' if quotes else ""
        self._cell = re.compile(f"([{ends}]) *+({quoted}[^{ends}]*[^ {ends}]|) *+")
        self._has_quotes = quotes

    def read(self, *, is_quoted: bool) -> str:
        """Returns the next line, or "" at the end. `is_quoted` says that the line begins within a
        quoted cell."""
        text, delimiter = next(self._lines, ""), self._delimiter
        if not self._may_strip or not self._may_have_padding(text):
            return text
        start = delimiter + '"' * is_quoted
        if self._is_padded is False:
            if not self._has_quotes or '"' not in text:
                return text
            return self._cell.sub(self._unpad_if_quoted, start + text, COLUMNS_MAX)[len(start) :]
        bare = self._cell.sub(r"\1\2", start + text, COLUMNS_MAX)[len(start) :]
        if self.is_at_header and bare.rstrip() == text.rstrip():
            return bare  # an invisible space at the end of the header says nothing about the rows
        if self._is_padded is None and bare != text and bare.strip(f"{delimiter}\r\n"):
            self._is_padded = self.is_at_header or self._has_padded_quote(start, text)
            self._warn(_PADDING_WARNING if self._is_padded else _SPACES_WARNING)
        return bare if self._is_padded else text

    def _unpad_if_quoted(self, cell: re.Match[str]) -> str:
        """Removes the spaces around a whole quoted cell. Writers quote only the cells that need it,
        so the first such cell may come after the sample."""
        is_closed = cell[2].startswith('"') and cell[2].count('"') % 2 == 0
        following = cell.string[cell.end() : cell.end() + 1]
        bare = cell[1] + cell[2]
        if not is_closed or following not in ("", "\r", "\n", self._delimiter) or bare == cell[0]:
            return cell[0]
        self._warn(_QUOTED_PADDING_WARNING)
        return bare

    def _may_have_padding(self, text: str) -> bool:
        """A quick test, which also finds spaces within quoted cells."""
        line = self._delimiter + text.rstrip("\r\n") + self._delimiter
        return f"{self._delimiter} " in line or f" {self._delimiter}" in line

    def _has_padded_quote(self, start: str, text: str) -> bool:
        sample = sample_from(text, self._lines)
        self._lines = chain(sample[1:], self._lines)
        cells = self._cell.finditer((start + "".join(sample))[:SAMPLE_CHARACTERS])
        return self._has_quotes and any(
            cell[2].startswith('"') and cell[0] != cell[1] + cell[2] for cell in cells
        )
