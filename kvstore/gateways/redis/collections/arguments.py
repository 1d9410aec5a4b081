"""Parses the arguments that commands of several types have in common."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvstore.gateways.redis.core.numbers import parse_count, parse_int
from kvstore.gateways.redis.core.replies import RedisError, syntax_error

KEYS_BEFORE_TIMEOUT: Final = slice(0, -1)


class MultiPop(NamedTuple):
    """The arguments of LMPOP or ZMPOP."""

    keys: list[bytes]
    from_end: bool
    amount: int


def slice_bounds(start: int, end: int, length: int) -> tuple[int, int]:
    """Converts inclusive indexes, which count from the end if negative, to a start and a stop."""
    start = max(start + length, 0) if start < 0 else start
    stop = min((end + length if end < 0 else end) + 1, length)
    return (start, stop) if start < stop else (0, 0)


def pop_bounds(length: int, count: int, *, from_end: bool) -> tuple[int, int]:
    """Returns the start and the stop of the first or last `count` positions."""
    return (max(length - count, 0), length) if from_end else (0, min(count, length))


def parse_positive(data: bytes, error: str) -> int:
    """Parses a positive integer."""
    number = parse_count(data, error)
    if not number:
        raise RedisError(error)
    return number


def parse_numkeys(data: bytes) -> int:
    """Parses the number of keys that follow."""
    return parse_positive(data, "ERR numkeys should be greater than 0")


def parse_choice(data: bytes, choices: tuple[bytes, bytes]) -> bool:
    """Parses one of two keywords. Returns False for the first, and True for the second."""
    if data.upper() not in choices:
        raise syntax_error()
    return data.upper() == choices[1]


def parse_multi_pop(arguments: list[bytes], ends: tuple[bytes, bytes]) -> MultiPop:
    """Parses the arguments of LMPOP or ZMPOP: `numkeys key... end [COUNT count]`.

    `end` says where to pop, and is one of `ends`: LEFT or RIGHT, or MIN or MAX.
    """
    after_keys = 1 + parse_numkeys(arguments[0])
    if after_keys >= len(arguments):
        raise syntax_error()
    end, *options = arguments[after_keys:]
    from_end, count = parse_choice(end, ends), 1
    if len(options) >= 2 and options[0].upper() == b"COUNT":
        count = parse_positive(options[1], "ERR count should be greater than 0")
        del options[:2]
    if options:
        raise syntax_error()
    return MultiPop(arguments[1:after_keys], from_end, count)


def numkeys_spec(
    numkeys_index: int, *, with_first: bool = False
) -> Callable[[list[bytes]], Sequence[bytes]]:
    """Returns a function that extracts the keys from the arguments of a command like ZUNION.

    The argument at `numkeys_index` is the number of keys that follow it. With `with_first`, the
    first argument is a key too.
    """

    def find(arguments: list[bytes]) -> Sequence[bytes]:
        try:
            count = parse_int(arguments[numkeys_index])
        except RedisError:
            return []
        if not 0 < count < len(arguments) - numkeys_index:
            return []
        return arguments[:with_first] + arguments[numkeys_index + 1 : numkeys_index + 1 + count]

    return find
