"""The glob patterns of KEYS, SCAN and PSUBSCRIBE: `*`, `?`, `[a-z]`, `[^a]` and `\\` to escape."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from kvstore.gateways.redis.core.replies import LimitExceeded

PATTERN_BYTES_MAX: Final = 4096

_TOKEN: Final = re.compile(rb"\[(\^?)((?:\\.|[^\]]-.|[^\]])*+)\]?|\\?(.)", re.DOTALL)
_CLASS_ITEM: Final = re.compile(rb"\\(.)|(.)-(.)|(.)", re.DOTALL)


def compile_glob(pattern: bytes) -> Callable[[bytes], object]:
    """Returns a function whose result is true for the names that match `pattern`.

    Matching never backtracks over a `*`, so no pattern takes exponential time.
    """
    if len(pattern) > PATTERN_BYTES_MAX:
        raise LimitExceeded(f"ERR the pattern is longer than {PATTERN_BYTES_MAX} bytes")
    pieces = [b""]
    for token in _TOKEN.finditer(pattern):
        if token[0] == b"*":
            pieces.append(b"")
        elif token[0] == b"?":
            pieces[-1] += b"."
        elif token[3] is not None:
            pieces[-1] += re.escape(token[3])
        else:
            pieces[-1] += _character_class(token[2], is_negated=bool(token[1]))
    expression = pieces[0] + b"".join(b"(?>.*?%b)" % each for each in pieces[1:-1] if each)
    if len(pieces) > 1:
        expression += b".*" + pieces[-1]
    return re.compile(expression, re.DOTALL).fullmatch


def _character_class(body: bytes, *, is_negated: bool) -> bytes:
    ranges = b""
    for escaped, low, high, plain in _CLASS_ITEM.findall(body):
        ends = escaped + low + high + plain
        ranges += b"\\x%02x-\\x%02x" % (min(ends), max(ends))
    if not ranges:
        return b"." if is_negated else b"(?!)"
    return b"[^%b]" % ranges if is_negated else b"[%b]" % ranges


def literal_prefix(pattern: bytes) -> bytes:
    """Returns the bytes with which every name that matches `pattern` begins."""
    return re.split(rb"[*?[\\]", pattern, maxsplit=1)[0]
