"""Glob patterns with Redis's rules: `*`, `?`, `[a-z]`, `[^a]`, and `\\` to escape.

A pattern matches a whole name, byte by byte, and `*` also matches a slash.
"""

import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

PATTERN_BYTES_MAX: Final = 512
"""The limit for a pattern of a scan. Compiling it, or matching the longest key, takes a few
milliseconds at most."""

_TOKEN: Final = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\?(.)", re.DOTALL)
_CLASS_ITEM: Final = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)
_STEPS_PER_START: Final = 8
"""What it costs to try a piece at one position, in comparisons of a byte."""


class Glob:
    """A parsed pattern. Matching never backtracks over a `*`, so its time is linear in the name."""

    def __init__(self, pattern: bytes) -> None:
        pieces: list[list[bytes]] = [[]]  # between the stars, an expression for each byte
        literal, is_literal = b"", True
        for token in _TOKEN.finditer(pattern):
            is_literal = is_literal and token[3] is not None and token[0] not in (b"*", b"?")
            literal += token[3] if is_literal else b""
            if token[0] == b"*":
                pieces.append([])
            else:
                pieces[-1].append(_expression_of(token))
        self._head = pieces[0]
        self._has_star = len(pieces) > 1
        self.literal = literal
        """The bytes with which every matching name begins."""
        self.is_name = is_literal
        """Whether only `literal` matches."""
        self.is_prefix = self._has_star and sum(map(len, pieces)) == len(literal)
        """Whether all names that begin with `literal` match."""
        searched = max(map(len, pieces[1:-1]), default=0)
        self.steps_per_byte = searched and searched + _STEPS_PER_START
        """The most comparisons for each byte of a name, in the search between two stars."""
        self.matches = re.compile(_joined(pieces), re.DOTALL).fullmatch
        """Takes a name, and optionally the offset at which it begins. True if the name matches."""

    def allows_prefix(self, prefix: bytes) -> bool:
        """Returns whether a matching name may begin with `prefix`."""
        if len(prefix) > len(self._head) and not self._has_star:
            return False
        return re.match(b"".join(self._head[: len(prefix)]), prefix, re.DOTALL) is not None


@lru_cache(maxsize=256)
def parse_glob(pattern: bytes) -> Glob:
    """Returns the parsed `pattern`. Every string of bytes is a valid pattern."""
    return Glob(pattern)


def _joined(pieces: list[list[bytes]]) -> bytes:
    """Returns the expression for `pieces` with a star between each two."""
    first, last = b"".join(pieces[0]), b"".join(pieces[-1])
    if len(pieces) == 1:
        return first
    middle = b"".join([b"(?>.*?%b)" % b"".join(each) for each in pieces[1:-1] if each])
    # The last piece has only one possible position, so jump to the end and look behind.
    return b"%b%b.{%d,}+(?<=%b)" % (first, middle, len(pieces[-1]), last)


def _expression_of(token: re.Match[bytes]) -> bytes:
    """Returns the expression for a token that matches one byte."""
    if token[0] == b"?":
        return b"."
    if token[3] is not None:
        return re.escape(token[3])
    ranges = b""
    for escaped, low, high, plain in _CLASS_ITEM.findall(token[2]):
        ends = escaped + low + high + plain
        ranges += b"\\x%02x-\\x%02x" % (min(ends), max(ends))
    if not ranges:
        return b"." if token[1] else b"[^\\x00-\\xff]"
    return b"[%b%b]" % (token[1], ranges)


@dataclass(frozen=True, slots=True)
class KeyPattern:
    """A glob for keys, without their first `offset` bytes, which are a client's prefix."""

    glob: bytes
    offset: int

    def matches(self, key: bytes) -> bool:
        """Returns whether the whole stored `key` matches."""
        return parse_glob(self.glob).matches(key, self.offset) is not None
