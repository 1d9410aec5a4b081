"""Streams JSON one value at a time, so input can have any size. Numbers keep all digits."""

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from typing import Final

ROW_CHARACTERS_MAX: Final = 100 << 20
"""The size limit of a row. It fits a 16 MiB value of \\u00xx escapes, with key and framing."""
ROW_ITEMS_MAX: Final = 2_000_000
"""The most arrays, objects and entries in one row. Even an empty item takes memory."""
_SCALAR_CHARACTERS: Final = 32
_EXACT_CHARACTERS: Final = 15
"""A float represents every decimal number of up to this many characters without losing digits."""
_VALUE: Final = re.compile(r"[^\s\ufeff]")
"""Finds the next value. Joined files may have byte-order marks between values."""
_TOKEN: Final = re.compile(r'"(?:[^"\\]++|\\.)*+(?:"|(?P<cut>\\?)\Z)|[][{},]', re.DOTALL)
_DEPTH: Final = {"[": 1, "{": 1, "]": -1, "}": -1}
_ENDS_EARLY: Final = "not JSON: the file ends in the middle"

NumberedRow = tuple[int, object]
"""The line in which a row begins, and its fields."""


class LineError(ValueError):
    """An error in one line of an imported file. The message says what is wrong and what to do."""

    def __init__(self, line: int, message: str) -> None:
        super().__init__(message)
        self.line = line


# --- numbers


@dataclass(frozen=True, slots=True)
class ExactNumber:
    """The text of a number that a float would round, or that is too long for an int."""

    text: str


def _parse_float(text: str) -> float | ExactNumber:
    number = float(text)
    if len(text) <= _EXACT_CHARACTERS and "e" not in text and "E" not in text:
        return number
    with suppress(ArithmeticError):  # an exponent beyond the range of Decimal
        if Decimal(repr(number)) == Decimal(text):
            return number
    return ExactNumber(text)


def _parse_int(text: str) -> int | ExactNumber:
    try:
        return int(text)
    except ValueError:  # more digits than the interpreter converts
        return ExactNumber(text)


_encode: Final = json.JSONEncoder(ensure_ascii=False).encode
_INFINITIES: Final = {"Infinity": "infinity", "-Infinity": "-infinity"}
_DECODER: Final = json.JSONDecoder(
    parse_float=_parse_float, parse_int=_parse_int, parse_constant=_INFINITIES.get
)
"""Reads the numbers that JSON lacks as in Parquet: infinities as text, and NaN as null."""


def parse_json(text: str | bytes) -> object:
    """Parses one JSON value, keeping as ExactNumber any number that would lose digits.

    Raises ValueError.
    """
    try:
        return json.loads(text, parse_float=_parse_float, parse_int=_parse_int)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


def dump_json(value: object) -> str:
    """Encodes `value` as JSON, writing each ExactNumber verbatim. Raises ValueError."""
    try:
        try:
            return _encode(value)
        except TypeError:  # the json module cannot write a number verbatim
            return _dump_with_exact_numbers(value)
    except RecursionError:
        raise ValueError("the JSON is nested too deeply") from None


def _dump_with_exact_numbers(value: object) -> str:
    if isinstance(value, dict):
        members = (
            f"{_encode(name)}: {_dump_with_exact_numbers(each)}" for name, each in value.items()
        )
        return f"{{{', '.join(members)}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_dump_with_exact_numbers, value))}]"
    return value.text if isinstance(value, ExactNumber) else _encode(value)


# --- streams


def json_rows(chunks: Iterator[str]) -> Iterator[NumberedRow]:
    """Yields the JSON values in `chunks`. If the first values are arrays, yields their items."""
    stream = JsonStream(chunks)
    while stream.peek() == "[":
        yield from stream.items()
    while first := stream.peek():
        if first == ",":
            stream.skip(",")
        else:
            yield stream.line, stream.value()


class JsonStream:
    """Reads JSON text in chunks, buffering one chunk or one value. Methods raise LineError."""

    def __init__(self, chunks: Iterator[str]) -> None:
        self.line = 1
        """The line of the next character."""
        self._chunks = chunks
        self._text = ""
        self._at = 0

    def peek(self) -> str:
        """Skips white space, and returns the next character; empty at the end of the text."""
        while (found := _VALUE.search(self._text, self._at)) is None:
            self._advance(len(self._text))
            self._text, self._at = next(self._chunks, ""), 0
            if not self._text:
                return ""
        self._advance(found.start())
        return found[0]

    def skip(self, character: str) -> bool:
        """Skips `character` if it comes next, and returns whether it did."""
        is_next = self.peek() == character
        self._at += is_next
        return is_next

    def items(self) -> Iterator[NumberedRow]:
        """Yields the items of the JSON array that comes next, each with its line number."""
        for _ in self._entries("[", "]"):
            yield self.line, self.value()

    def names(self) -> Iterator[str]:
        """Yields the names in the JSON object that comes next.

        The caller reads the value of each.
        """
        for _ in self._entries("{", "}"):
            name = self.value()
            if not isinstance(name, str) or not self.skip(":"):
                raise LineError(self.line, "not JSON: a name and a colon are expected")
            yield name

    def _entries(self, opening: str, closing: str) -> Iterator[None]:
        if not self.skip(opening):
            raise LineError(self.line, f"{opening} is expected")
        while not self.skip(closing):
            if not self.peek():
                raise LineError(self.line, _ENDS_EARLY)
            if not self.skip(","):
                yield

    def value(self) -> object:
        """Parses and returns the next JSON value."""
        if self.peek() not in '{["':
            self._complete_scalar()
        try:
            value, end = _DECODER.raw_decode(self._text, self._at)
        except RecursionError, ValueError:
            value, end = self._read_multi_chunk_value()
        self._advance(end)
        return value

    def _advance(self, end: int) -> None:
        self.line += self._text.count("\n", self._at, end)
        self._at = end

    def _complete_scalar(self) -> None:
        """Reads more text if the current chunk may end in the middle of a number or keyword."""
        while len(self._text) - self._at < _SCALAR_CHARACTERS and not self._text.endswith("\n"):
            if not (chunk := next(self._chunks, "")):
                return
            self._text, self._at = self._text[self._at :] + chunk, 0

    def _read_multi_chunk_value(self) -> tuple[object, int]:
        """Finds the end of the value before parsing it, so that no text is parsed repeatedly."""
        scanner, chunks = _ValueScanner(), [self._text[self._at :]]
        while chunks[-1] and not scanner.ends_in(chunks[-1]) and not scanner.exceeded_limit:
            chunks.append(next(self._chunks, ""))
        self._text, self._at, is_last = "".join(chunks), 0, not chunks[-1]
        chunks.clear()
        try:
            return _DECODER.raw_decode(self._text)
        except json.JSONDecodeError as problem:
            # A chunk may end inside a word such as -Infinity.
            end = len(self._text.rstrip()) if is_last else len(self._text) - _SCALAR_CHARACTERS
            is_cut = problem.pos >= end or problem.msg.startswith("Unterminated")
            message = f"not JSON: {problem.msg}, column {problem.colno}"
            if problem.lineno > 1:
                message += f" of line {self.line + problem.lineno - 1}"
            if is_cut and scanner.exceeded_limit:
                message = (
                    f"a row has more than {scanner.exceeded_limit}. If it holds the rows, take"
                    " them out with jq; --format etcd reads the output of etcdctl"
                )
            raise LineError(self.line, _ENDS_EARLY if is_cut and is_last else message) from None
        except RecursionError as problem:
            raise LineError(self.line, f"not JSON: {problem}") from problem


class _ValueScanner:
    """Tracks brackets and strings across chunks of text, to find the end of one JSON value."""

    def __init__(self) -> None:
        self._depth = self._items = self._characters = 0
        self._open_string = ""
        """The text that reopens the string in which the last chunk ended."""

    def ends_in(self, chunk: str) -> bool:
        """Scans the next chunk, and returns whether the value ends in it."""
        self._characters += len(chunk)
        for token in _TOKEN.finditer(self._open_string + chunk):
            if token["cut"] is not None:
                self._open_string = '"' + token["cut"]
                return False
            self._depth += _DEPTH.get(token[0], 0)
            self._items += token[0] in "[{,"
            if self._depth <= 0:
                return True
        self._open_string = ""
        return self._depth <= 0

    @property
    def exceeded_limit(self) -> str:
        """The size limit that the value exceeds, as text for an error message; empty if none."""
        if self._characters > ROW_CHARACTERS_MAX:
            return f"{ROW_CHARACTERS_MAX} characters"
        return f"{ROW_ITEMS_MAX} items" if self._items > ROW_ITEMS_MAX else ""
