"""XINFO and XPENDING, which describe a stream and its consumer groups."""

from typing import Final, NamedTuple

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.stream_ids import format_id, parse_bound
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import INT_MAX, parse_int
from kvstore.gateways.redis.core.replies import NULL_ARRAY, RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.streams.groups import UNKNOWN, ConsumerGroup, count_groups, list_groups
from kvstore.gateways.redis.streams.lookup import load_group, require_group, subcommand_error
from kvstore.gateways.redis.streams.progress import count_lag, read_history
from kvstore.gateways.redis.structures.stream import BLOCK_ENTRIES, RedisStream

group: Final = CommandGroup[RedisTransaction]("stream", CommandFlag.READONLY)

_FULL_COUNT_DEFAULT: Final = 10
_ROWS_PER_STEP: Final = 1000
_NO_RADIX_TREE: Final = (
    f"There is no radix tree. Its fields count blocks of {BLOCK_ENTRIES} entries."
)

_Fields = dict[bytes, Reply]


async def _load_existing(txn: RedisTransaction, key: bytes) -> RedisStream:
    stream = await load(txn, key, RedisStream)
    if not stream.collection.exists:
        raise RedisError("ERR no such key")
    return stream


async def _entries(stream: RedisStream, start: int, stop: int) -> list[Reply]:
    return [[format_id(entry.id), entry.fields] for entry in await stream.slice(start, stop)]


@group.command("XINFO STREAM", -3, difference=_NO_RADIX_TREE)
async def _xinfo_stream(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    stream = await _load_existing(txn, arguments[0])
    metadata, length, first_id = await read_history(stream)
    blocks = -(-length // BLOCK_ENTRIES)
    info: _Fields = {
        b"length": length,
        b"radix-tree-keys": blocks,
        b"radix-tree-nodes": 1 + blocks,
        b"last-generated-id": format_id(metadata.last_id),
        b"max-deleted-entry-id": format_id(metadata.max_deleted_id),
        b"entries-added": metadata.entries_added,
        b"recorded-first-entry-id": format_id(first_id),
    }
    if len(arguments) > 1:
        count = _parse_full(arguments[1:]) or INT_MAX
        groups = [await _describe_fully(each, count) for each in await list_groups(stream)]
        return info | {b"entries": await _entries(stream, 0, count), b"groups": groups}
    first, last = [
        (await _entries(stream, at, at + 1))[0] if length else None for at in (0, length - 1)
    ]
    return info | {
        b"groups": await count_groups(stream),
        b"first-entry": first,
        b"last-entry": last,
    }


def _parse_full(words: list[bytes]) -> int:
    """Parses `FULL [COUNT count]`, and returns the count. 0 means no limit."""
    match [word.upper() for word in words]:
        case [b"FULL"]:
            return _FULL_COUNT_DEFAULT
        case [b"FULL", b"COUNT", argument]:
            count = parse_int(argument)
            return _FULL_COUNT_DEFAULT if count < 0 else count
    raise subcommand_error("XINFO", "STREAM")


async def _describe_position(consumers: ConsumerGroup) -> _Fields:
    return {
        b"last-delivered-id": format_id(consumers.last_id),
        b"entries-read": None if consumers.entries_read == UNKNOWN else consumers.entries_read,
        b"lag": await count_lag(consumers),
    }


async def _describe_fully(consumers: ConsumerGroup, count: int) -> _Fields:
    return {
        b"name": consumers.name,
        **await _describe_position(consumers),
        **await _describe_pending(consumers, None, count),
        b"consumers": [
            {
                b"name": name,
                b"seen-time": seen_ms,
                **await _describe_pending(consumers, name, count),
            }
            for name, seen_ms in (await consumers.consumers()).items()
        ],
    }


async def _describe_pending(consumers: ConsumerGroup, name: bytes | None, count: int) -> _Fields:
    """Describes the first `count` pending entries of the consumer `name`, or of the whole group."""
    positions = await consumers.pending_positions(name)
    pending = await consumers.pending_at(positions[:count], name)
    return {
        b"pel-count": len(positions),
        b"pending": [
            [format_id(entry_id), *(delivery if name is None else delivery[1:])]
            for entry_id, delivery in pending.items()
        ],
    }


@group.command("XINFO GROUPS", 3, difference="`lag` is exact, also after XDEL or XTRIM.")
async def _xinfo_groups(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    stream = await _load_existing(txn, arguments[0])
    return [
        {
            b"name": each.name,
            b"consumers": await each.count_consumers(),
            b"pending": len(await each.pending_positions()),
            **await _describe_position(each),
        }
        for each in await list_groups(stream)
    ]


@group.command("XINFO CONSUMERS", 4)
async def _xinfo_consumers(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    consumers = await require_group(await _load_existing(txn, arguments[0]), arguments[1])
    return [
        {
            b"name": name,
            b"pending": len(await consumers.pending_positions(name)),
            b"idle": max(txn.now_ms - seen_ms, 0),
        }
        for name, seen_ms in (await consumers.consumers()).items()
    ]


class _PendingQuery(NamedTuple):
    """The arguments of the extended form of XPENDING."""

    idle_ms_min: int
    limit: int
    first_id: int
    last_id: int
    consumer: bytes | None


def _parse_pending_query(words: list[bytes]) -> _PendingQuery:
    if not 3 <= len(words) <= 6:
        raise syntax_error()
    idle_ms = 0
    if words[0].upper() == b"IDLE":
        idle_ms, words = parse_int(words[1]), words[2:]
        if len(words) < 3:
            raise syntax_error()
    return _PendingQuery(
        idle_ms,
        max(parse_int(words[2]), 0),
        parse_bound(words[0], is_end=False),
        parse_bound(words[1], is_end=True),
        words[3] if len(words) > 3 else None,
    )


@group.command("XPENDING", -3)
async def _xpending(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name, *words = arguments
    if not words:
        return await _summarize_pending(await load_group(txn, key, name))
    query = _parse_pending_query(words)
    consumers = await load_group(txn, key, name)
    positions = await consumers.pending_positions(query.consumer, query.first_id, query.last_id)
    step = _ROWS_PER_STEP if query.idle_ms_min > 0 else query.limit
    found: list[Reply] = []
    while positions and len(found) < query.limit:
        pending = await consumers.pending_at(positions[:step], query.consumer)
        found += [
            [format_id(entry_id), each.consumer, each.idle_ms(txn.now_ms), each.attempts]
            for entry_id, each in pending.items()
            if each.idle_ms(txn.now_ms) >= query.idle_ms_min
        ]
        positions = positions[step:]
    return found[: query.limit]


async def _summarize_pending(consumers: ConsumerGroup) -> Reply:
    positions = await consumers.pending_positions()
    if not positions:
        return [0, None, None, NULL_ARRAY]
    (first_id,) = await consumers.pending_at(positions[:1])
    (last_id,) = await consumers.pending_at(positions[-1:])
    counts = [
        [name, b"%d" % count]
        for name in await consumers.consumers()
        if (count := len(await consumers.pending_positions(name)))
    ]
    return [len(positions), format_id(first_id), format_id(last_id), counts]
