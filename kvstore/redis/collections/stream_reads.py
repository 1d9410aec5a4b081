"""The commands that read streams."""

from __future__ import annotations

from functools import partial
from typing import Final, NamedTuple

from kvstore.redis.collections.access import load
from kvstore.redis.collections.stream_ids import format_id, parse_bound, parse_id
from kvstore.redis.core.command import NO_KEYS, CommandFlag, CommandGroup
from kvstore.redis.core.numbers import parse_int
from kvstore.redis.core.replies import NULL_ARRAY, RedisError, Reply, decode_text, syntax_error
from kvstore.redis.core.transaction import RedisTransaction
from kvstore.redis.structures.stream import BLOCK_ENTRIES, RedisStream

group: Final = CommandGroup[RedisTransaction]("stream", CommandFlag.READONLY)

_FULL_COUNT_DEFAULT: Final = 10
_NO_RADIX_TREE: Final = (
    f"There is no radix tree. Its fields count blocks of {BLOCK_ENTRIES} entries."
)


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
                block_ms = parse_int(argument, "ERR timeout is not an integer or out of range")
                if block_ms < 0:
                    raise RedisError("ERR timeout is negative")
            case b"STREAMS", [_, *_]:
                words = arguments[index + 1 :]
                if len(words) % 2:
                    raise RedisError(
                        "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' "
                        "must be specified."
                    )
                return _XreadArguments(
                    limit, block_ms, words[: len(words) // 2], words[len(words) // 2 :]
                )
            case (b"GROUP" as option, [_, _]) | (b"NOACK" as option, _):
                raise RedisError(
                    f"ERR The {decode_text(option)} option is only supported by XREADGROUP. You"
                    " called XREAD instead."
                )
            case _:
                break
    raise syntax_error()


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
    for key, word in zip(read.keys, read.ids, strict=True):
        stream = await load(txn, key, RedisStream)
        seen.append(_parse_last_seen_id(stream, word))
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


@group.command("XINFO STREAM", -3, difference=_NO_RADIX_TREE)
async def _xinfo_stream(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    stream = await _load_existing(txn, arguments[0])
    length, metadata = len(stream), stream.metadata
    oldest = await stream.slice(0, 1)
    blocks = -(-length // BLOCK_ENTRIES)
    info: dict[bytes, Reply] = {
        b"length": length,
        b"radix-tree-keys": blocks,
        b"radix-tree-nodes": 1 + blocks,
        b"last-generated-id": format_id(metadata.last_id),
        b"max-deleted-entry-id": format_id(metadata.max_deleted_id),
        b"entries-added": metadata.entries_added,
        b"recorded-first-entry-id": format_id(oldest[0].id if oldest else 0),
    }
    if len(arguments) > 1:
        count = _parse_full(arguments[1:]) or length
        return info | {b"entries": await _entries(stream, 0, count), b"groups": []}
    first, last = [
        (await _entries(stream, at, at + 1))[0] if length else None for at in (0, length - 1)
    ]
    return info | {b"groups": 0, b"first-entry": first, b"last-entry": last}


def _parse_full(words: list[bytes]) -> int:
    """Parses `FULL [COUNT count]`, and returns the count. 0 means no limit."""
    match [word.upper() for word in words]:
        case [b"FULL"]:
            return _FULL_COUNT_DEFAULT
        case [b"FULL", b"COUNT", argument]:
            count = parse_int(argument)
            return _FULL_COUNT_DEFAULT if count < 0 else count
    raise RedisError(
        "ERR unknown subcommand or wrong number of arguments for 'STREAM'. Try XINFO HELP."
    )


@group.command("XINFO GROUPS", 3, difference="The list is always empty.")
async def _xinfo_groups(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    await _load_existing(txn, arguments[0])
    return []


@group.command("XINFO HELP", 2, keys=NO_KEYS)
async def _xinfo_help(_txn: RedisTransaction, _arguments: list[bytes]) -> Reply:
    return [
        "XINFO STREAM <key> [FULL [COUNT <count>]]: describes a stream.",
        "XINFO GROUPS <key>: an empty list, because kvstore has no consumer groups.",
    ]


async def _load_existing(txn: RedisTransaction, key: bytes) -> RedisStream:
    stream = await load(txn, key, RedisStream)
    if not stream.collection.exists:
        raise RedisError("ERR no such key")
    return stream
