"""The geo commands that add members and look them up."""

from typing import Final

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.sorted_sets import add_members
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_float
from kvstore.gateways.redis.core.replies import (
    NULL_ARRAY,
    FixedPoint,
    RedisError,
    Reply,
    syntax_error,
)
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.geo.positions import LATITUDE_MAX, LONGITUDE_MAX, Position, position_of
from kvstore.gateways.redis.structures.sorted_set import SortedSet

group: Final = CommandGroup[RedisTransaction]("geo")

_UNITS_M: Final = {b"m": 1.0, b"km": 1000.0, b"ft": 0.3048, b"mi": 1609.34}


def parse_position(longitude: bytes, latitude: bytes) -> Position:
    """Parses a position that a score can express."""
    position = Position(parse_float(longitude), parse_float(latitude))
    if abs(position.longitude) > LONGITUDE_MAX or abs(position.latitude) > LATITUDE_MAX:
        raise RedisError("ERR invalid longitude,latitude pair {:f},{:f}".format(*position))
    return position


def parse_unit_m(word: bytes) -> float:
    """Parses a unit of length, and returns it in meters."""
    if word.lower() not in _UNITS_M:
        raise RedisError("ERR unsupported unit provided. please use M, KM, FT, MI")
    return _UNITS_M[word.lower()]


def format_distance(distance: float) -> bytes:
    """Formats a distance with four decimal places."""
    return b"%d.%04d" % divmod(round(distance * 10_000), 10_000)


def position_reply(position: Position) -> Reply:
    """Returns the reply for the longitude and the latitude of `position`."""
    return [FixedPoint(degrees) for degrees in position]


@group.command("GEOADD", -5, CommandFlag.WRITE)
async def _geoadd(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    first = 1
    while first < len(arguments) and arguments[first].upper() in (b"NX", b"XX", b"CH"):
        first += 1
    options, words = {word.upper() for word in arguments[1:first]}, arguments[first:]
    if not words or len(words) % 3 or {b"NX", b"XX"} <= options:
        raise syntax_error()
    members = [
        (words[at + 2], float(parse_position(words[at], words[at + 1]).score()))
        for at in range(0, len(words), 3)
    ]
    return await add_members(txn, arguments[0], options, members)


async def _positions(txn: RedisTransaction, arguments: list[bytes]) -> list[Position | None]:
    """Returns the positions of the members that follow the key in `arguments`."""
    scores = await (await load(txn, arguments[0], SortedSet)).scores(arguments[1:])
    return [position_of(scores[each]) if each in scores else None for each in arguments[1:]]


@group.command("GEOPOS", -2, CommandFlag.READONLY)
async def _geopos(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    positions = await _positions(txn, arguments)
    return [NULL_ARRAY if each is None else position_reply(each) for each in positions]


@group.command("GEOHASH", -2, CommandFlag.READONLY)
async def _geohash(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return [None if each is None else each.geohash() for each in await _positions(txn, arguments)]


@group.command("GEODIST", -4, CommandFlag.READONLY)
async def _geodist(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    if len(arguments) > 4:
        raise syntax_error()
    unit_m = parse_unit_m(arguments[3]) if len(arguments) == 4 else 1.0
    first, second = await _positions(txn, arguments[:3])
    if first is None or second is None:
        return None
    return format_distance(first.distance_m(second) / unit_m)
