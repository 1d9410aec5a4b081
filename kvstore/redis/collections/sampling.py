"""Scans and random samples, shared by hashes, sets and sorted sets."""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeVar

from kvstore.redis.core.glob import matcher
from kvstore.redis.core.numbers import INT_MAX, INT_MIN, parse_int
from kvstore.redis.core.replies import RedisError, syntax_error
from kvstore.redis.structures.maps import Item, Mapped

T = TypeVar("T")

SCAN_COUNT_MAX: Final = 10_000
REPEATED_SAMPLES_MAX: Final = 1_000_000
SCAN_DIFFERENCE: Final = f"COUNT is reduced to {SCAN_COUNT_MAX:,}."
SAMPLE_DIFFERENCE: Final = f"A negative count is at least -{REPEATED_SAMPLES_MAX:,}."


class Sample(NamedTuple):
    """The arguments of HRANDFIELD or ZRANDMEMBER after the key."""

    size: int
    """The number of members to return. If it is negative, members may repeat."""
    with_values: bool


async def scan(mapped: Mapped, cursor: int, options: list[bytes]) -> tuple[bytes, list[Item]]:
    """Returns the next cursor and the items for one HSCAN, SSCAN or ZSCAN call.

    A small collection is returned whole.
    """
    if not mapped:
        return b"0", []
    count, pattern = 10, b"*"
    for index in range(0, len(options), 2):
        option, argument = options[index].upper(), options[index + 1 : index + 2]
        if argument and option == b"MATCH":
            pattern = argument[0]
        elif not argument or option != b"COUNT" or (count := parse_int(argument[0])) < 1:
            raise syntax_error()
    matches = matcher(pattern)
    if mapped.tree.has_pages:
        cursor, items = await mapped.map.scan(cursor, min(count, SCAN_COUNT_MAX))
    else:
        cursor, items = 0, await mapped.map.items()
    return b"%d" % cursor, [item for item in items if matches(item[0])]


def parse_signed(data: bytes) -> int:
    """Parses a 64-bit integer whose negation also fits in 64 bits."""
    number = parse_int(data)
    if number == INT_MIN:
        raise RedisError(f"ERR value is out of range, value must between {-INT_MAX} and {INT_MAX}")
    return number


def parse_sample(words: list[bytes], keyword: bytes) -> Sample:
    """Parses the arguments `count [keyword]`, where `keyword` is WITHVALUES or WITHSCORES."""
    size, options = parse_signed(words[0]), words[1:]
    if [word.upper() for word in options] not in ([], [keyword]):
        raise syntax_error()
    if options and abs(size) > INT_MAX // 2:
        raise RedisError("ERR value is out of range")
    return Sample(size, bool(options))


async def sample(mapped: Mapped, size: int, decode: Callable[[list[Item]], Sequence[T]]) -> list[T]:
    """Returns random members: distinct ones if `size` is positive, else exactly `-size` of them."""
    everything = range(len(mapped))
    if size >= 0 or not mapped:
        positions = random.sample(everything, min(abs(size), len(mapped)))
    elif -size > REPEATED_SAMPLES_MAX:
        raise RedisError(
            f"ERR value is out of range, the count is at least -{REPEATED_SAMPLES_MAX}"
        )
    else:
        positions = random.choices(everything, k=-size)
    distinct = list(set(positions))  # repeated members share their memory
    found = dict(zip(distinct, decode(await mapped.map.pick(distinct)), strict=True))
    return [found[position] for position in positions]
