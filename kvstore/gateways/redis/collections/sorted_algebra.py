"""Unions, intersections and differences of sorted sets. Sets count as having scores of 1."""

import math
import operator
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.arguments import numkeys_spec
from kvstore.gateways.redis.collections.sorted_ranges import store_sorted_set
from kvstore.gateways.redis.collections.sorted_sets import scored_reply, sort_by_score
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import parse_count, parse_float, parse_int
from kvstore.gateways.redis.core.replies import RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.maps import RedisSet
from kvstore.gateways.redis.structures.sorted_set import SortedSet

group: Final = CommandGroup[RedisTransaction]("sorted-set")

Scores = dict[bytes, float]
Aggregate = Callable[[float, float], float]

_AGGREGATES: Final[dict[bytes, Aggregate]] = {b"SUM": operator.add, b"MIN": min, b"MAX": max}
_WEIGHTED: Final = (b"WEIGHTS", b"AGGREGATE")


@dataclass(slots=True)
class _WeightedInput:
    """A source set of a command such as ZUNION, and the factor for its scores."""

    members: RedisSet | SortedSet
    weight: float = 1.0

    async def scores(self, among: Collection[bytes] | None = None) -> Scores:
        """Returns the weighted scores of all members, or only of the members in `among`."""
        stored = self.members.map
        items = await (stored.items() if among is None else stored.find_all(among))
        if isinstance(self.members, RedisSet):
            return {member: self.weight for member, _ in items}
        return {member: score * self.weight for member, score in SortedSet.decode_items(items)}


@dataclass(slots=True)
class _CombineRequest:
    """The parsed arguments of a union, intersection or difference of sorted sets."""

    inputs: list[_WeightedInput]
    aggregate: Aggregate = operator.add
    with_scores: bool = False
    limit: int = 0

    def combine(self, total: float, score: float) -> float:
        return _nan_to_zero(self.aggregate(total, score))

    @property
    def smallest_first(self) -> list[_WeightedInput]:
        """The inputs by ascending size. Redis adds scores in this order, which affects rounding."""
        return sorted(self.inputs, key=lambda each: len(each.members))


SortedSetOperation = Callable[[_CombineRequest], Awaitable[Scores]]


def _nan_to_zero(score: float) -> float:
    return 0.0 if math.isnan(score) else score


async def _union(request: _CombineRequest) -> Scores:
    totals: Scores = {}
    for each in request.smallest_first:
        for member, weighted in (await each.scores()).items():
            score = _nan_to_zero(weighted)
            totals[member] = request.combine(totals[member], score) if member in totals else score
    return totals


async def _intersection(request: _CombineRequest) -> Scores:
    smallest, *others = request.smallest_first
    totals = {member: _nan_to_zero(score) for member, score in (await smallest.scores()).items()}
    for other in others:
        scores = await other.scores(totals)
        totals = {member: request.combine(totals[member], scores[member]) for member in scores}
    return totals


async def _difference(request: _CombineRequest) -> Scores:
    totals = await request.inputs[0].scores()
    for other in request.inputs[1:]:
        for member in await other.scores(totals):
            del totals[member]
    return totals


async def _open(txn: RedisTransaction, key: bytes) -> _WeightedInput:
    value = await txn.lookup(key)
    if value is not None and value.kind is ValueType.SET:
        return _WeightedInput(await load(txn, key, RedisSet))
    return _WeightedInput(await load(txn, key, SortedSet))


async def _parse(
    txn: RedisTransaction, command: str, arguments: list[bytes], options: tuple[bytes, ...]
) -> _CombineRequest:
    """Parses `numkeys key...` and the `options` that the command accepts, and opens the keys."""
    count = parse_int(arguments[0])
    if count < 1:
        raise RedisError(f"ERR at least 1 input key is needed for '{command.lower()}' command")
    if count >= len(arguments):
        raise syntax_error()
    request = _CombineRequest([await _open(txn, key) for key in arguments[1 : 1 + count]])
    index = 1 + count
    while index < len(arguments):
        option = arguments[index].upper()
        needed = {b"WEIGHTS": count, b"WITHSCORES": 0}.get(option, 1)
        values = arguments[index + 1 : index + 1 + needed]
        if option not in options or len(values) < needed:
            raise syntax_error()
        if option == b"WEIGHTS":
            for each, weight in zip(request.inputs, values, strict=True):
                each.weight = parse_float(weight, "ERR weight value is not a float")
        elif option == b"AGGREGATE":
            if values[0].upper() not in _AGGREGATES:
                raise syntax_error()
            request.aggregate = _AGGREGATES[values[0].upper()]
        elif option == b"LIMIT":
            request.limit = parse_count(values[0], "ERR LIMIT can't be negative")
        else:
            request.with_scores = True
        index += 1 + needed
    return request


async def _reply(
    command: str,
    operation: SortedSetOperation,
    options: tuple[bytes, ...],
    txn: RedisTransaction,
    arguments: list[bytes],
) -> Reply:
    request = await _parse(txn, command, arguments, (*options, b"WITHSCORES"))
    members = sort_by_score(list((await operation(request)).items()))
    return scored_reply(members, with_scores=request.with_scores)


async def _store(
    command: str,
    operation: SortedSetOperation,
    options: tuple[bytes, ...],
    txn: RedisTransaction,
    arguments: list[bytes],
) -> Reply:
    request = await _parse(txn, command, arguments[1:], options)
    return await store_sorted_set(txn, arguments[0], await operation(request), command.lower())


def _register_commands(
    name: str, operation: SortedSetOperation, options: tuple[bytes, ...]
) -> None:
    """Adds the command `name`, and its variant that stores the result."""
    group.command(name, -3, CommandFlag.READONLY, numkeys_spec(0))(
        partial(_reply, name, operation, options)
    )
    group.command(f"{name}STORE", -4, CommandFlag.WRITE, numkeys_spec(1, with_first=True))(
        partial(_store, f"{name}STORE", operation, options)
    )


_register_commands("ZUNION", _union, _WEIGHTED)
_register_commands("ZINTER", _intersection, _WEIGHTED)
_register_commands("ZDIFF", _difference, ())


@group.command("ZINTERCARD", -3, CommandFlag.READONLY, numkeys_spec(0))
async def _zintercard(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    request = await _parse(txn, "ZINTERCARD", arguments, (b"LIMIT",))
    count = len(await _intersection(request))
    return min(count, request.limit or count)
