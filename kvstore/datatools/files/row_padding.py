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
    "spaces around cells are stored as part of the cells; they are ignored only if the header has"
    " such a space, as in 'key, value'"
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

    That is decided once, from a sample that begins at the first line with such spaces. Earlier
    lines are the same either way, so the decision holds for the whole file.
    """

    def __init__(
        self, lines: Iterator[str], delimiter: str, warn: Callable[[str], None], *, quotes: bool
    ) -> None:
        self.is_at_header = False
        self._lines, self._delimiter, self._warn = lines, delimiter, warn
        self._is_padded: bool | None = False if delimiter in "\t " else None
        ends = re.escape(delimiter) + r"\r\n"
        quoted = '"(?:[^"]++|"")*+"?|' if quotes else ""
        self._cell = re.compile(f"([{ends}]) *+({quoted}[^{ends}]*[^ {ends}]|) *+")
        self._has_quotes = quotes

    def read(self, *, is_quoted: bool) -> str:
        """Returns the next line, or "" at the end. `is_quoted` says that the line begins within a
        quoted cell."""
        text, delimiter = next(self._lines, ""), self._delimiter
        if self._is_padded is False or not self._may_have_padding(text):
            return text
        start = delimiter + '"' * is_quoted
        bare = self._cell.sub(r"\1\2", start + text, COLUMNS_MAX)[len(start) :]
        if self.is_at_header and bare.rstrip() == text.rstrip():
            return bare  # an invisible space at the end of the header says nothing about the rows
        if self._is_padded is None and bare != text and bare.strip(f"{delimiter}\r\n"):
            self._is_padded = self.is_at_header or self._has_padded_quote(start, text)
            if not self._is_padded:
                self._warn(_SPACES_WARNING)
        return bare if self._is_padded else text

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
