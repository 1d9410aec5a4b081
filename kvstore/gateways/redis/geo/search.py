"""GEOSEARCH, GEORADIUS and their variants, which find the members in an area."""

from functools import partial
from typing import Final, NamedTuple

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.sorted_ranges import store_sorted_set
from kvstore.gateways.redis.core.command import TWO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.replies import Reply
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.geo.areas import SearchArea
from kvstore.gateways.redis.geo.members import format_distance, position_reply
from kvstore.gateways.redis.geo.positions import GRID_BITS, position_of
from kvstore.gateways.redis.geo.query import GeoQuery
from kvstore.gateways.redis.structures.sorted_set import SortedSet

group: Final = CommandGroup[RedisTransaction]("geo")

_MEMBERS_PER_STEP: Final = 1000
_SAMPLE_MIN: Final = 32
_GRID_END: Final = 1 << 2 * GRID_BITS
"""Higher scores all stand for positions at the edge of the grid."""


class _Match(NamedTuple):
    """A member in the area, with its distance from the center in the query's unit."""

    member: bytes
    score: float
    distance: float


async def _ranges_to_read(query: GeoQuery) -> list[range]:
    """Returns the ranges of scores that may hold a result, in the order in which Redis reads them.

    Members whose scores are close to that of the center are usually near it. If `limit` of them lie
    in the area, none of the `limit` nearest members is farther away than they are.
    """
    area, members, limit = query.area, query.members, query.limit
    ranges = area.score_ranges()
    if not limit or limit > _MEMBERS_PER_STEP or query.takes_any or query.order == b"DESC":
        return ranges
    middle = await members.count_below(area.center.score(), or_equal=False)
    reach = _SAMPLE_MIN + 2 * limit
    distances_m = sorted(
        distance_m
        for _, score in await members.slice(max(middle - reach, 0), middle + reach)
        if (distance_m := area.distance_m(position_of(score))) is not None
        and any(each.start <= score < each.stop for each in ranges)
    )
    if len(distances_m) < limit:
        return ranges
    radius_m = distances_m[limit - 1] + 1  # a margin for rounding
    near = SearchArea(area.center, radius_m, radius_m, is_box=False).score_ranges()
    near = [each for each in near if each.start < _GRID_END] + [range(_GRID_END, 1 << 64)]
    near.sort(key=lambda each: each.start)
    overlaps = (range(max(a.start, b.start), min(a.stop, b.stop)) for a in ranges for b in near)
    return [each for each in overlaps if each]


async def _find(query: GeoQuery) -> list[_Match]:
    """Returns members in the area, not sorted. Leaves out some that COUNT would discard."""
    area, members = query.area, query.members
    found: list[_Match] = []
    for scores in await _ranges_to_read(query):
        start = await members.count_below(scores.start, or_equal=False)
        stop = await members.count_below(scores.stop, or_equal=False)
        for at in range(start, stop, _MEMBERS_PER_STEP):
            for member, score in await members.slice(at, min(at + _MEMBERS_PER_STEP, stop)):
                if (distance_m := area.distance_m(position_of(score))) is not None:
                    found.append(_Match(member, score, distance_m / query.unit_m))
                    if query.takes_any and len(found) == query.limit:
                        return found
    return found


async def _search(txn: RedisTransaction, query: GeoQuery, options: list[bytes]) -> Reply:
    await query.parse_options(options)
    matches = await _find(query)
    if query.order or (query.limit and not query.takes_any):
        matches.sort(key=lambda each: each.distance, reverse=query.order == b"DESC")
    matches = matches[: query.limit]
    if query.destination is None:
        return [_describe(each, query.details) for each in matches]
    scores = {
        each.member: each.distance if query.stores_distances else each.score for each in matches
    }
    event = "geosearchstore" if query.command == "GEOSEARCHSTORE" else "georadiusstore"
    return await store_sorted_set(txn, query.destination, scores, event)


def _describe(match: _Match, details: set[bytes]) -> Reply:
    reply: list[Reply] = [match.member]
    if b"WITHDIST" in details:
        reply.append(format_distance(match.distance))
    if b"WITHHASH" in details:
        reply.append(int(match.score))
    if b"WITHCOORD" in details:
        reply.append(position_reply(position_of(match.score)))
    return reply if details else match.member


@group.command("GEOSEARCH", -7, CommandFlag.READONLY)
async def _geosearch(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    query = GeoQuery("GEOSEARCH", await load(txn, arguments[0], SortedSet))
    return await _search(txn, query, arguments[1:])


@group.command("GEOSEARCHSTORE", -8, CommandFlag.WRITE, TWO_KEYS)
async def _geosearchstore(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    query = GeoQuery("GEOSEARCHSTORE", await load(txn, arguments[1], SortedSet))
    query.destination = arguments[0]
    return await _search(txn, query, arguments[2:])


async def _around_position(command: str, txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    query = GeoQuery(command, await load(txn, arguments[0], SortedSet))
    query.parse_center(*arguments[1:3])
    query.parse_radius(*arguments[3:5])
    return await _search(txn, query, arguments[5:])


async def _around_member(command: str, txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    query = GeoQuery(command, await load(txn, arguments[0], SortedSet))
    if query.members:
        await query.center_on_member(arguments[1])
        query.parse_radius(*arguments[2:4])
    return await _search(txn, query, arguments[4:])


def _source_and_destination(first_option: int, arguments: list[bytes]) -> list[bytes]:
    """Returns the keys of GEORADIUS or GEORADIUSBYMEMBER. The last STORE or STOREDIST counts."""
    keys, options = arguments[:1], iter(arguments[first_option:])
    for option in options:
        if option.upper() in (b"STORE", b"STOREDIST") and (key := next(options, None)) is not None:
            keys[1:] = [key]
    return keys


group.command("GEORADIUS", -6, CommandFlag.WRITE, partial(_source_and_destination, 5))(
    partial(_around_position, "GEORADIUS")
)
group.command("GEORADIUS_RO", -6, CommandFlag.READONLY)(partial(_around_position, "GEORADIUS_RO"))
group.command("GEORADIUSBYMEMBER", -5, CommandFlag.WRITE, partial(_source_and_destination, 4))(
    partial(_around_member, "GEORADIUSBYMEMBER")
)
group.command("GEORADIUSBYMEMBER_RO", -5, CommandFlag.READONLY)(
    partial(_around_member, "GEORADIUSBYMEMBER_RO")
)
