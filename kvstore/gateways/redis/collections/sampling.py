"""Scans and random samples, shared by hashes, sets and sorted sets."""

import random
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from kvstore.gateways.redis.core.glob import compile_glob
from kvstore.gateways.redis.core.numbers import INT_MAX, INT_MIN, parse_int
from kvstore.gateways.redis.core.replies import LimitExceeded, RedisError, syntax_error
from kvstore.gateways.redis.structures.maps import Item, MapCollection

SCAN_COUNT_MAX: Final = 10_000
REPEATED_SAMPLES_MAX: Final = 1_000_000
SCAN_DIFFERENCE: Final = f"COUNT is reduced to {SCAN_COUNT_MAX:,}."
SAMPLE_DIFFERENCE: Final = f"A negative count is at least -{REPEATED_SAMPLES_MAX:,}."


class SampleOptions(NamedTuple):
    """The arguments of HRANDFIELD or ZRANDMEMBER after the key."""

    size: int
    """The number of members to return. If it is negative, members may repeat."""
    with_values: bool


async def scan(
    collection: MapCollection, cursor: int, options: list[bytes]
) -> tuple[bytes, list[Item]]:
    """Returns the next cursor and the items for one HSCAN, SSCAN or ZSCAN call.

    A small collection is returned whole.
    """
    if not collection:
        return b"0", []
    count, pattern = 10, b"*"
    for index in range(0, len(options), 2):
        option, argument = options[index].upper(), options[index + 1 : index + 2]
        if argument and option == b"MATCH":
            pattern = argument[0]
        elif not argument or option != b"COUNT" or (count := parse_int(argument[0])) < 1:
            raise syntax_error()
    matches = compile_glob(pattern)
    if collection.tree.has_pages:
        cursor, items = await collection.map.scan(cursor, min(count, SCAN_COUNT_MAX))
    else:
        cursor, items = 0, await collection.map.items()
    return b"%d" % cursor, [item for item in items if matches(item[0])]


def parse_signed(data: bytes) -> int:
    """Parses a 64-bit integer whose negation also fits in 64 bits."""
    number = parse_int(data)
    if number == INT_MIN:
        raise RedisError(f"ERR value is out of range, value must between {-INT_MAX} and {INT_MAX}")
    return number


def parse_sample(words: list[bytes], keyword: bytes) -> SampleOptions:
    """Parses the arguments `count [keyword]`, where `keyword` is WITHVALUES or WITHSCORES."""
    size, options = parse_signed(words[0]), words[1:]
    if [word.upper() for word in options] not in ([], [keyword]):
        raise syntax_error()
    if options and abs(size) > INT_MAX // 2:
        raise RedisError("ERR value is out of range")
    return SampleOptions(size, bool(options))


async def sample[T](
    collection: MapCollection, size: int, decode: Callable[[list[Item]], Sequence[T]]
) -> list[T]:
    """Returns random members: distinct ones if `size` is positive, else exactly `-size` of them."""
    everything = range(len(collection))
    if size >= 0 or not collection:
        positions = random.sample(everything, min(abs(size), len(collection)))
    elif -size > REPEATED_SAMPLES_MAX:
        raise LimitExceeded(
            f"ERR value is out of range, the count is at least -{REPEATED_SAMPLES_MAX}"
        )
    else:
        positions = random.choices(everything, k=-size)
    distinct = list(set(positions))  # repeated members share their memory
    found = dict(zip(distinct, decode(await collection.map.items_at(distinct)), strict=True))
    return [found[position] for position in positions]
