"""The commands on ranges of sorted sets: by rank, by score or by member."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvstore.gateways.redis.collections.access import create, load
from kvstore.gateways.redis.collections.arguments import slice_bounds
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.collections.sorted_sets import scored_reply
from kvstore.gateways.redis.core.command import TWO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_float, parse_int
from kvstore.gateways.redis.core.replies import RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.sorted_set import ScoredMember, SortedSet

group: Final = CommandGroup[RedisTransaction]("sorted-set")

RangeFinder = Callable[[SortedSet], Awaitable[tuple[int, int]]]
"""A function that returns the start and stop positions of a range. Stop may be below start."""
ParseRange = Callable[[bytes, bytes], RangeFinder]


def _by_rank(low: bytes, high: bytes) -> RangeFinder:
    start, end = parse_int(low), parse_int(high)

    async def find(members: SortedSet) -> tuple[int, int]:
        return slice_bounds(start, end, len(members))

    return find


def _by_score(low: bytes, high: bytes) -> RangeFinder:
    score_min, score_max = (
        parse_float(bound.removeprefix(b"(") or b"0", "ERR min or max is not a float")
        for bound in (low, high)
    )

    async def find(members: SortedSet) -> tuple[int, int]:
        return (
            await members.count_below(score_min, or_equal=low.startswith(b"(")),
            await members.count_below(score_max, or_equal=not high.startswith(b"(")),
        )

    return find


def _by_member(low: bytes, high: bytes) -> RangeFinder:
    if not all(bound in (b"-", b"+") or bound.startswith((b"(", b"[")) for bound in (low, high)):
        raise RedisError("ERR min or max not valid string range item")

    async def position(members: SortedSet, bound: bytes, skips_equal: bytes) -> int:
        if bound in (b"-", b"+"):
            return 0 if bound == b"-" else len(members)
        return await members.count_before(bound[1:], or_equal=bound.startswith(skips_equal))

    async def find(members: SortedSet) -> tuple[int, int]:
        return await position(members, low, b"("), await position(members, high, b"[")

    return find


_RANGE_OPTIONS: Final[dict[bytes, ParseRange]] = {b"BYSCORE": _by_score, b"BYLEX": _by_member}


@dataclass(slots=True)
class _RangeQuery:
    """The options of ZRANGE. Commands such as ZREVRANGEBYSCORE preset `by` and `is_reversed`."""

    by: ParseRange | None
    is_reversed: bool | None
    with_scores: bool = False
    offset: int = 0
    limit: int = -1

    def parse(self, words: list[bytes], *, is_stored: bool = False) -> None:
        index = 0
        while index < len(words):
            option = words[index].upper()
            if option == b"WITHSCORES" and not is_stored:
                self.with_scores = True
            elif option == b"LIMIT" and index + 2 < len(words):
                self.offset, self.limit = map(parse_int, words[index + 1 : index + 3])
                index += 2
            elif option == b"REV" and self.is_reversed is None:
                self.is_reversed = True
            elif option in _RANGE_OPTIONS and self.by is None:
                self.by = _RANGE_OPTIONS[option]
            else:
                raise syntax_error()
            index += 1
        if self.limit != -1 and self.by in (None, _by_rank):
            raise RedisError(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or "
                "BYLEX"
            )
        if self.with_scores and self.by is _by_member:
            raise RedisError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")

    async def run(
        self, txn: RedisTransaction, key: bytes, first: bytes, last: bytes
    ) -> list[ScoredMember]:
        by = self.by or _by_rank
        find = by(last, first) if self.is_reversed and by is not _by_rank else by(first, last)
        members = await load(txn, key, SortedSet)
        length = len(members)
        start, stop = await find(members)
        if by is not _by_rank:
            if self.is_reversed:
                start, stop = length - stop, length - start
            start = stop if self.offset < 0 else start + self.offset
            stop = stop if self.limit < 0 else min(stop, start + self.limit)
        if not self.is_reversed:
            return await members.slice(start, stop)
        return (await members.slice(length - stop, length - start))[::-1]


async def _range(
    by: ParseRange | None, is_reversed: bool | None, txn: RedisTransaction, arguments: list[bytes]
) -> Reply:
    query = _RangeQuery(by, is_reversed)
    query.parse(arguments[3:])
    return scored_reply(await query.run(txn, *arguments[:3]), with_scores=query.with_scores)


group.command("ZRANGE", -4, CommandFlag.READONLY)(partial(_range, None, None))
group.command("ZREVRANGE", -4, CommandFlag.READONLY)(partial(_range, _by_rank, True))
group.command("ZRANGEBYSCORE", -4, CommandFlag.READONLY)(partial(_range, _by_score, False))
group.command("ZREVRANGEBYSCORE", -4, CommandFlag.READONLY)(partial(_range, _by_score, True))
group.command("ZRANGEBYLEX", -4, CommandFlag.READONLY)(partial(_range, _by_member, False))
group.command("ZREVRANGEBYLEX", -4, CommandFlag.READONLY)(partial(_range, _by_member, True))


@group.command("ZRANGESTORE", -5, CommandFlag.WRITE, TWO_KEYS)
async def _zrangestore(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    query = _RangeQuery(None, None)
    query.parse(arguments[4:], is_stored=True)
    return await store_sorted_set(
        txn, arguments[0], dict(await query.run(txn, *arguments[1:4])), "zrangestore"
    )


async def store_sorted_set(
    txn: RedisTransaction, key: bytes, scores: dict[bytes, float], event: str
) -> int:
    """Replaces `key` with a sorted set, publishes the keyspace `event`, and returns the size."""
    destination = create(txn, key, SortedSet)
    await destination.replace_members({}, scores)
    await save_change(txn, destination, event)
    return len(scores)


async def _count(by: ParseRange, txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    find = by(*arguments[1:])
    start, stop = await find(await load(txn, arguments[0], SortedSet))
    return max(stop - start, 0)


group.command("ZCOUNT", 4, CommandFlag.READONLY)(partial(_count, _by_score))
group.command("ZLEXCOUNT", 4, CommandFlag.READONLY)(partial(_count, _by_member))


async def _remove(
    event: str, by: ParseRange, txn: RedisTransaction, arguments: list[bytes]
) -> Reply:
    find = by(*arguments[1:])
    members = await load(txn, arguments[0], SortedSet)
    if removed := await members.remove_range(*await find(members)):
        await save_change(txn, members, event)
    return len(removed)


group.command("ZREMRANGEBYRANK", 4, CommandFlag.WRITE)(
    partial(_remove, "zremrangebyrank", _by_rank)
)
group.command("ZREMRANGEBYSCORE", 4, CommandFlag.WRITE)(
    partial(_remove, "zremrangebyscore", _by_score)
)
group.command("ZREMRANGEBYLEX", 4, CommandFlag.WRITE)(
    partial(_remove, "zremrangebylex", _by_member)
)
