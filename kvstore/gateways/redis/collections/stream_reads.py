"""The commands that read streams."""

from functools import partial
from typing import Final, NamedTuple

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.stream_ids import format_id, parse_bound, parse_id
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import (
    NULL_ARRAY,
    RedisError,
    Reply,
    decode_text,
    syntax_error,
)
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.stream import RedisStream

group: Final = CommandGroup[RedisTransaction]("stream", CommandFlag.READONLY)


async def _entries(stream: RedisStream, start: int, stop: int) -> list[Reply]:
    return [[format_id(entry.id), entry.fields] for entry in await stream.slice(start, stop)]


@group.command("XLEN", 2)
async def _xlen(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return len(await load(txn, arguments[0], RedisStream))


async def _range(txn: RedisTransaction, arguments: list[bytes], *, is_reversed: bool) -> Reply:
    low, high = arguments[2:0:-1] if is_reversed else arguments[1:3]
    first_id, last_id = parse_bound(low, is_end=False), parse_bound(high, is_end=True)
    count = None
    for index in range(3, len(arguments), 2):
        if arguments[index].upper() != b"COUNT" or index + 1 == len(arguments):
            raise syntax_error()
        count = max(parse_int(arguments[index + 1]), 0)
    stream = await load(txn, arguments[0], RedisStream)
    if count == 0 and stream.collection.exists:
        return NULL_ARRAY
    start, stop = await stream.count_below(first_id), await stream.count_below(last_id + 1)
    count = count or len(stream)
    if is_reversed:
        return (await _entries(stream, max(start, stop - count), stop))[::-1]
    return await _entries(stream, start, min(stop, start + count))


group.command("XRANGE", -4)(partial(_range, is_reversed=False))
group.command("XREVRANGE", -4)(partial(_range, is_reversed=True))


class _XreadArguments(NamedTuple):
    """The arguments of XREAD."""

    limit: int
    """The most entries to return per stream; 0 for no limit."""
    block_ms: int | None
    keys: list[bytes]
    ids: list[bytes]


def _parse_read(arguments: list[bytes]) -> _XreadArguments:
    limit, block_ms = 0, None
    for index in range(0, len(arguments), 2):
        match arguments[index].upper(), arguments[index + 1 : index + 3]:
            case b"COUNT", [argument, *_]:
                limit = max(parse_int(argument), 0)
            case b"BLOCK", [argument, *_]:
                block_ms = parse_block_ms(argument)
            case b"STREAMS", [_, *_]:
                return _XreadArguments(limit, block_ms, *split_streams(arguments[index + 1 :]))
            case (b"GROUP" as option, [_, _]) | (b"NOACK" as option, _):
                raise RedisError(
                    f"ERR The {decode_text(option)} option is only supported by XREADGROUP. You"
                    " called XREAD instead."
                )
            case _:
                break
    raise syntax_error()


def parse_block_ms(word: bytes) -> int:
    """Parses the argument of the option BLOCK."""
    block_ms = parse_int(word, "ERR timeout is not an integer or out of range")
    if block_ms < 0:
        raise RedisError("ERR timeout is negative")
    return block_ms


def split_streams(words: list[bytes]) -> tuple[list[bytes], list[bytes]]:
    """Returns the keys and the ids among the arguments of the option STREAMS."""
    if len(words) % 2:
        raise RedisError(
            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be"
            " specified."
        )
    return words[: len(words) // 2], words[len(words) // 2 :]


def _read_keys(arguments: list[bytes]) -> list[bytes]:
    try:
        return _parse_read(arguments).keys
    except RedisError:
        return []


def _parse_last_seen_id(stream: RedisStream, word: bytes) -> int:
    if word == b">":
        raise RedisError(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
            "<consumer> option."
        )
    return stream.metadata.last_id if word == b"$" else parse_id(word)


@group.command("XREAD", -4, CommandFlag.BLOCKING, _read_keys)
async def _xread(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    read = _parse_read(arguments)
    found: list[tuple[bytes, Reply]] = []
    seen: list[int] = []
    earlier_ends, txn.stream_ends = txn.stream_ends, {}
    for key, word in zip(read.keys, read.ids, strict=True):
        stream = await load(txn, key, RedisStream)
        seen.append(_parse_last_seen_id(stream, word))
        if read.block_ms is not None:
            if word == b"$":
                seen[-1] = min(seen[-1], earlier_ends.get(txn.stored_key(key), seen[-1]))
            txn.stream_ends[txn.stored_key(key)] = stream.metadata.last_id
        start = await stream.count_below(seen[-1] + 1)
        if entries := await _entries(stream, start, start + (read.limit or len(stream))):
            found.append((key, entries))
    if found:
        return dict(found) if txn.protocol == 3 else [[*each] for each in found]
    if read.block_ms is None:
        return NULL_ARRAY
    # While the command waits, `$` must keep the meaning that it has now.
    fixed = [*arguments[: -len(seen)], *map(format_id, seen)]
    return txn.block(read.keys, read.block_ms / 1000 or None, arguments=fixed)
