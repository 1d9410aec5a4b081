"""The commands on single members of sorted sets, and the pop commands."""

import math
from functools import partial
from typing import Final

from kvstore.gateways.redis.collections import sampling
from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.arguments import (
    KEYS_BEFORE_TIMEOUT,
    MultiPop,
    numkeys_spec,
    parse_multi_pop,
    pop_bounds,
)
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.cursors import parse_cursor
from kvstore.gateways.redis.core.numbers import parse_count, parse_float, parse_timeout_s
from kvstore.gateways.redis.core.replies import (
    NULL_ARRAY,
    PairsReply,
    RedisError,
    Reply,
    format_double,
    syntax_error,
)
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.sorted_set import ScoredMember, SortedSet

group: Final = CommandGroup[RedisTransaction]("sorted-set")

_ADD_OPTIONS: Final = frozenset([b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"])
_ENDS: Final = (b"MIN", b"MAX")
_BLOCKING_WRITE: Final = CommandFlag.WRITE | CommandFlag.BLOCKING


def _parse_add(words: list[bytes]) -> tuple[set[bytes], list[ScoredMember]]:
    """Returns the options of ZADD, and its members with their scores."""
    first = next(
        (i for i, word in enumerate(words) if word.upper() not in _ADD_OPTIONS), len(words)
    )
    options, pairs = {word.upper() for word in words[:first]}, words[first:]
    if not pairs or len(pairs) % 2:
        raise syntax_error()
    if {b"NX", b"XX"} <= options:
        raise RedisError("ERR XX and NX options at the same time are not compatible")
    if len(options & {b"NX", b"GT", b"LT"}) > 1:
        raise RedisError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in options and len(pairs) > 2:
        raise RedisError("ERR INCR option supports a single increment-element pair")
    return options, list(zip(pairs[1::2], map(parse_float, pairs[::2]), strict=True))


def _new_score(options: set[bytes], old: float | None, score: float) -> float | None:
    """Returns the score that ZADD gives a member, or None if the options leave it alone."""
    if old is None:
        return None if b"XX" in options else score
    if b"NX" in options:
        return None
    if b"INCR" in options:
        score += old
        if math.isnan(score):
            raise RedisError("ERR resulting score is not a number (NaN)")
    is_refused = (b"GT" in options and score <= old) or (b"LT" in options and score >= old)
    return None if is_refused else score


@group.command(
    "ZADD",
    -4,
    CommandFlag.WRITE | CommandFlag.KEEPS_OPEN,
    difference="A score of -0 is stored as 0.",
)
async def _zadd(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await add_members(txn, arguments[0], *_parse_add(arguments[1:]))


async def add_members(
    txn: RedisTransaction, key: bytes, options: set[bytes], pairs: list[ScoredMember]
) -> Reply:
    """Adds members to the sorted set `key` as ZADD does with `options`, and returns its reply."""
    members = await load(txn, key, SortedSet)
    old = await members.scores([member for member, _ in pairs])
    updated: dict[bytes, float] = {}
    before, changed, new = len(members), 0, None
    for member, score in pairs:
        current = updated.get(member, old.get(member))
        new = _new_score(options, current, score)
        if new is not None and new != current:
            updated[member] = new
            changed += 1
    if updated:
        await members.replace_members(
            {member: old[member] for member in updated.keys() & old}, updated
        )
        await save_change(txn, members, "zincr" if b"INCR" in options else "zadd")
    if b"INCR" in options:
        return new
    return changed if b"CH" in options else len(members) - before


@group.command("ZINCRBY", 4, CommandFlag.WRITE | CommandFlag.KEEPS_OPEN)
async def _zincrby(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _zadd(txn, [arguments[0], b"INCR", *arguments[1:]])


@group.command("ZREM", -3, CommandFlag.WRITE)
async def _zrem(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], SortedSet)
    if removed := await members.scores(arguments[1:]):
        await members.replace_members(removed, {})
        await save_change(txn, members, "zrem")
    return len(removed)


@group.command("ZCARD", 2, CommandFlag.READONLY | CommandFlag.KEEPS_OPEN)
async def _zcard(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return len(await load(txn, arguments[0], SortedSet))


@group.command("ZSCORE", 3, CommandFlag.READONLY | CommandFlag.KEEPS_OPEN)
async def _zscore(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], SortedSet)
    return (await members.scores(arguments[1:])).get(arguments[1])


@group.command("ZMSCORE", -3, CommandFlag.READONLY)
async def _zmscore(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], SortedSet)
    found = await members.scores(arguments[1:])
    return [found.get(member) for member in arguments[1:]]


@group.command("ZRANK", 3, CommandFlag.READONLY)
async def _zrank(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await (await load(txn, arguments[0], SortedSet)).rank(arguments[1])


@group.command("ZREVRANK", 3, CommandFlag.READONLY)
async def _zrevrank(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    members = await load(txn, arguments[0], SortedSet)
    rank = await members.rank(arguments[1])
    return None if rank is None else len(members) - 1 - rank


@group.command("ZRANDMEMBER", -2, CommandFlag.READONLY, difference=sampling.SAMPLE_DIFFERENCE)
async def _zrandmember(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, *options = arguments
    size, with_scores = sampling.parse_sample(options or [b"1"], b"WITHSCORES")
    drawn = await sampling.sample(await load(txn, key, SortedSet), size, SortedSet.decode_items)
    if not options:
        return drawn[0][0] if drawn else None
    return scored_reply(drawn, with_scores=with_scores)


@group.command("ZSCAN", -3, CommandFlag.READONLY, difference=sampling.SCAN_DIFFERENCE)
async def _zscan(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    start = parse_cursor(arguments[1])
    members = await load(txn, arguments[0], SortedSet)
    cursor, items = await sampling.scan(members, start, arguments[2:])
    found = sort_by_score(SortedSet.decode_items(items))
    return [cursor, [each for member, score in found for each in (member, format_double(score))]]


def sort_by_score(members: list[ScoredMember]) -> list[ScoredMember]:
    """Returns `members` sorted by score, and by member where scores are equal."""
    return sorted(members, key=lambda scored: scored[::-1])


def scored_reply(members: list[ScoredMember], *, with_scores: bool) -> Reply:
    """Returns the reply that lists `members`, each with its score if `with_scores` is set."""
    return PairsReply(members) if with_scores else [member for member, _ in members]


async def _pop_first(
    txn: RedisTransaction, pop: MultiPop
) -> tuple[bytes, list[ScoredMember]] | None:
    """Pops from the first sorted set that exists, and returns its key and the members."""
    for key in pop.keys:
        if members := await load(txn, key, SortedSet):
            start, stop = pop_bounds(len(members), pop.amount, from_end=pop.from_end)
            if popped := await members.remove_range(start, stop):
                await save_change(txn, members, "zpopmax" if pop.from_end else "zpopmin")
            return key, popped[::-1] if pop.from_end else popped
    return None


async def _pop(txn: RedisTransaction, arguments: list[bytes], *, from_end: bool) -> Reply:
    key, *count = arguments
    if len(count) > 1:
        raise syntax_error()
    found = await _pop_first(txn, MultiPop([key], from_end, parse_count(count[0]) if count else 1))
    if not found:
        return []
    return PairsReply(found[1]) if count else [*found[1][0]]


group.command("ZPOPMIN", -2, CommandFlag.WRITE)(partial(_pop, from_end=False))
group.command("ZPOPMAX", -2, CommandFlag.WRITE)(partial(_pop, from_end=True))


async def _blocking_pop(txn: RedisTransaction, arguments: list[bytes], *, from_end: bool) -> Reply:
    keys, timeout_s = arguments[:-1], parse_timeout_s(arguments[-1])
    found = await _pop_first(txn, MultiPop(keys, from_end, 1))
    return [found[0], *found[1][0]] if found else txn.block(keys, timeout_s)


group.command("BZPOPMIN", -3, _BLOCKING_WRITE, KEYS_BEFORE_TIMEOUT)(
    partial(_blocking_pop, from_end=False)
)
group.command("BZPOPMAX", -3, _BLOCKING_WRITE, KEYS_BEFORE_TIMEOUT)(
    partial(_blocking_pop, from_end=True)
)


@group.command("ZMPOP", -4, CommandFlag.WRITE, numkeys_spec(0))
async def _zmpop(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    found = await _pop_first(txn, parse_multi_pop(arguments, _ENDS))
    return [found[0], [[*each] for each in found[1]]] if found else NULL_ARRAY


@group.command("BZMPOP", -5, _BLOCKING_WRITE, numkeys_spec(1))
async def _bzmpop(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    keys = parse_multi_pop(arguments[1:], _ENDS).keys
    timeout_s = parse_timeout_s(arguments[0])
    reply = await _zmpop(txn, arguments[1:])
    return txn.block(keys, timeout_s) if reply is NULL_ARRAY else reply
