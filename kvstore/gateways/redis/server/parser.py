"""Parses requests: arrays of bulk strings, and inline commands. RESP2 and RESP3 share both."""

import re
from typing import Final

from kvstore.gateways.redis.core.replies import RedisError
from kvstore.gateways.redis.server.limits import (
    LINE_BYTES_MAX,
    REQUEST_BYTES_MAX,
    REQUEST_WORDS_MAX,
)

_ARRAY: Final = re.compile(rb"\*(0|-?[1-9][0-9]{0,17})\r\n")
_BULK: Final = re.compile(rb"\$(0|[1-9][0-9]{0,17})\r\n")
_HEADER_BYTES_MAX: Final = 22
_SHORT_BYTES_MAX: Final = 4096
_SHORT_LINES: Final = {b"*%d\r\n" % words: 1 + 2 * words for words in range(1, 10)}
"""The number of lines in a request, by its header."""
_WORD: Final = re.compile(
    rb"""\s*+([^\s"']*+)(?:"((?:\\.|[^"\\])*+)"|'((?:\\'|[^'])*+)')?(?:\s++|\Z)""", re.DOTALL
)
_ESCAPE: Final = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_ESCAPED: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}


class ProtocolError(RedisError):
    """The received bytes are not a valid request. The connection cannot continue."""

    def __init__(self, problem: str) -> None:
        super().__init__(f"ERR Protocol error: {problem}")


class RequestParser:
    """Buffers the bytes of one connection, and returns one request at a time.

    It allocates memory only for bytes that have arrived, whatever a header announces.
    """

    def __init__(self) -> None:
        self.request_bytes_max = REQUEST_BYTES_MAX
        self.request_bytes = 0
        """The size of the last request returned, or of the parsed part of the next request."""
        self._buffer = bytearray()
        self._words: list[bytes] = []
        self._words_missing = 0

    def __len__(self) -> int:
        """Returns the number of bytes that were fed and not yet returned."""
        return len(self._buffer) + (self.request_bytes if self._words_missing else 0)

    def feed(self, data: bytes) -> None:
        """Adds bytes that have arrived."""
        self._buffer += data

    def next(self) -> list[bytes] | None:
        """Returns the words of the next request, or None if it is incomplete.

        Skips empty requests. Raises ProtocolError.
        """
        while not self._words_missing:
            if not self._buffer:
                return None
            if words := self._parse_short_array():
                return words
            if self._buffer[0] == ord("*"):
                if not self._begin_array():
                    return None
            elif (words := self._parse_inline()) != []:
                return words
        return self._parse_rest_of_array()

    def _parse_short_array(self) -> list[bytes] | None:
        """Parses the usual request in one pass: a few short words that contain no CRLF.

        Returns None for anything else, and then consumes nothing.
        """
        start = bytes(self._buffer[:_SHORT_BYTES_MAX])
        count = _SHORT_LINES.get(start[:4])
        if count is None:
            return None
        lines = start.split(b"\r\n", count)
        words = lines[2:count:2]
        if len(lines) <= count or lines[1:count:2] != [b"$%d" % len(word) for word in words]:
            return None
        self.request_bytes = len(start) - len(lines[count])
        del self._buffer[: self.request_bytes]
        return words

    def _begin_array(self) -> bool:
        header = _ARRAY.match(self._buffer)
        if header is None and self._may_become_header(0):
            return False
        if header is None or int(header[1]) > REQUEST_WORDS_MAX:
            raise ProtocolError("invalid multibulk length")
        self._words, self._words_missing = [], max(0, int(header[1]))
        self.request_bytes = header.end()
        del self._buffer[: header.end()]
        return True

    def _parse_rest_of_array(self) -> list[bytes] | None:
        buffer, words, position = self._buffer, self._words, 0
        while self._words_missing:
            header = _BULK.match(buffer, position)
            if header is None:
                self._check_partial_bulk(position)
                break
            start = header.end()
            end = start + int(header[1])
            if self.request_bytes + end + 2 > self.request_bytes_max:
                raise ProtocolError(
                    f"invalid bulk length: a request may have {self.request_bytes_max} bytes"
                )
            if len(buffer) < end + 2:
                break
            if not buffer.startswith(b"\r\n", end):
                raise ProtocolError("expected CRLF after a bulk string")
            words.append(bytes(buffer[start:end]))
            position = end + 2
            self._words_missing -= 1
        self.request_bytes += position
        del buffer[:position]
        return None if self._words_missing else words

    def _check_partial_bulk(self, position: int) -> None:
        first = bytes(self._buffer[position : position + 1])
        if first not in (b"", b"$"):
            raise ProtocolError(f"expected '$', got '{first.decode(errors='surrogateescape')}'")
        if not self._may_become_header(position):
            raise ProtocolError("invalid bulk length")

    def _may_become_header(self, position: int) -> bool:
        start = self._buffer[position : position + _HEADER_BYTES_MAX]
        return len(start) < _HEADER_BYTES_MAX and b"\n" not in start

    def _parse_inline(self) -> list[bytes] | None:
        end = self._buffer.find(b"\n", 0, LINE_BYTES_MAX)
        if end < 0:
            if len(self._buffer) >= LINE_BYTES_MAX:
                raise ProtocolError("too big inline request")
            return None
        line = bytes(self._buffer[:end]).strip()
        self.request_bytes = end + 1
        del self._buffer[: end + 1]
        return _split_inline(line)


def _split_inline(line: bytes) -> list[bytes]:
    """Splits an inline command at spaces, except within quotes."""
    words, position = [], 0
    while position < len(line):
        word = _WORD.match(line, position)
        if word is None:
            raise ProtocolError("unbalanced quotes in request")
        plain, double_quoted, single_quoted = word.groups(b"")
        words.append(
            plain + _ESCAPE.sub(_unescape, double_quoted) + single_quoted.replace(b"\\'", b"'")
        )
        position = word.end()
    return words


def _unescape(escape: re.Match[bytes]) -> bytes:
    if escape[1]:
        return bytes([int(escape[1], 16)])
    return _ESCAPED.get(escape[2], escape[2])
