"""The glob patterns of KEYS, SCAN and PSUBSCRIBE, which may be longer than those of scans."""

from collections.abc import Callable
from typing import Final

from kvstore.gateways.redis.core.replies import LimitExceeded
from kvstore.parsing.glob import Glob, parse_glob

PATTERN_BYTES_MAX: Final = 4096


def compile_glob(pattern: bytes) -> Callable[[bytes], object]:
    """Returns a function whose result is true for the names that match `pattern`."""
    return _parsed(pattern).matches


def literal_prefix(pattern: bytes) -> bytes:
    """Returns the bytes with which every name that matches `pattern` begins."""
    return _parsed(pattern).literal


def _parsed(pattern: bytes) -> Glob:
    if len(pattern) > PATTERN_BYTES_MAX:
        raise LimitExceeded(f"ERR the pattern is longer than {PATTERN_BYTES_MAX} bytes")
    return parse_glob(pattern)
