"""The commands that read and edit lists. The push and pop commands are in `queues`."""

from itertools import groupby
from typing import Final

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.arguments import parse_choice, slice_bounds
from kvstore.gateways.redis.collections.sampling import parse_signed
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_count, parse_int
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.structure import RedisList

group: Final = CommandGroup[RedisTransaction]("list")

_FIRST_SEARCH_STEP: Final = 16
_SEARCH_STEP_MAX: Final = 8192
_REMOVAL_STEP: Final = 256


@group.command("LLEN", 2, CommandFlag.READONLY | CommandFlag.KEEPS_OPEN)
async def _llen(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return len(await load(txn, arguments[0], RedisList))


def _position(elements: RedisList, index: bytes) -> int | None:
    number, length = parse_int(index), len(elements)
    return number % length if -length <= number < length else None


@group.command("LINDEX", 3, CommandFlag.READONLY)
async def _lindex(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    elements = await load(txn, arguments[0], RedisList)
    position = _position(elements, arguments[1]) if elements else None
    return None if position is None else (await elements.tree.entries_at([position]))[0]


@group.command("LSET", 4, CommandFlag.WRITE)
async def _lset(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, index, element = arguments
    elements = await load(txn, key, RedisList)
    if not elements:
        raise RedisError("ERR no such key")
    position = _position(elements, index)
    if position is None:
        raise RedisError("ERR index out of range")
    await elements.tree.splice(position, position + 1, [element])
    await save_change(txn, elements, "lset")
    return OK


@group.command("LRANGE", 4, CommandFlag.READONLY)
async def _lrange(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    start, end = map(parse_int, arguments[1:])
    elements = await load(txn, arguments[0], RedisList)
    return await elements.tree.slice(*slice_bounds(start, end, len(elements)))


@group.command("LTRIM", 4, CommandFlag.WRITE)
async def _ltrim(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    start, end = map(parse_int, arguments[1:])
    elements = await load(txn, arguments[0], RedisList)
    start, stop = slice_bounds(start, end, len(elements))
    await elements.tree.splice(stop, len(elements))
    await elements.tree.splice(0, start)
    await save_change(txn, elements, "ltrim")
    return OK


async def _search(
    elements: RedisList, wanted: bytes, count: int, *, from_end: bool = False, scanned_max: int = 0
) -> list[int]:
    """Returns the positions of the first `count` elements that equal `wanted`.

    Searches at most `scanned_max` elements. For both limits, 0 means none. The list is read in
    growing batches, so an early match costs few reads.
    """
    length = len(elements)
    scanned_max = min(scanned_max or length, length)
    found: list[int] = []
    done, step = 0, _FIRST_SEARCH_STEP
    while done < scanned_max and not 0 < count <= len(found):
        step = min(2 * step, _SEARCH_STEP_MAX, scanned_max - done)
        start = length - done - step if from_end else done
        chunk = await elements.tree.slice(start, start + step)
        matches = [at for at, element in enumerate(chunk, start) if element == wanted]
        found += reversed(matches) if from_end else matches
        done += step
    return found[: count or None]


@group.command("LINSERT", 5, CommandFlag.WRITE)
async def _linsert(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, side, pivot, element = arguments
    is_after = parse_choice(side, (b"BEFORE", b"AFTER"))
    elements = await load(txn, key, RedisList)
    found = await _search(elements, pivot, 1)
    if not found:
        return -1 if elements else 0
    await elements.tree.splice(found[0] + is_after, found[0] + is_after, [element])
    await save_change(txn, elements, "linsert")
    return len(elements)


@group.command("LREM", 4, CommandFlag.WRITE)
async def _lrem(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    count = parse_int(arguments[1])
    elements = await load(txn, arguments[0], RedisList)
    found = await _search(elements, arguments[2], abs(count), from_end=count < 0)
    # Matches that lie close together are removed in one step.
    for _, nearby in groupby(sorted(found, reverse=True), lambda at: at // _REMOVAL_STEP):
        positions = list(nearby)
        start, stop = positions[-1], positions[0] + 1
        kept = [each for each in await elements.tree.slice(start, stop) if each != arguments[2]]
        await elements.tree.splice(start, stop, kept)
    if found:
        await save_change(txn, elements, "lrem")
    return len(found)


@group.command("LPOS", -3, CommandFlag.READONLY)
async def _lpos(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, element, *options = arguments
    rank, count, scanned_max = 1, None, 0
    for index in range(0, len(options), 2):
        match options[index].upper(), options[index + 1 : index + 2]:
            case b"RANK", [argument]:
                rank = _parse_rank(argument)
            case b"COUNT", [argument]:
                count = parse_count(argument, "ERR COUNT can't be negative")
            case b"MAXLEN", [argument]:
                scanned_max = parse_count(argument, "ERR MAXLEN can't be negative")
            case _:
                raise syntax_error()
    skipped = abs(rank) - 1
    needed = 0 if count == 0 else skipped + (count or 1)
    elements = await load(txn, key, RedisList)
    found = (await _search(elements, element, needed, from_end=rank < 0, scanned_max=scanned_max))[
        skipped:
    ]
    return found if count is not None else next(iter(found), None)


def _parse_rank(data: bytes) -> int:
    rank = parse_signed(data)
    if not rank:
        raise RedisError(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or "
            "use negative to start from the end of the list"
        )
    return rank
