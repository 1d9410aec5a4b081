"""XREADGROUP and XACK, which deliver entries to consumers and acknowledge them."""

from dataclasses import dataclass, field
from typing import Final

from kvstore.gateways.redis.collections.access import load, save
from kvstore.gateways.redis.collections.stream_ids import format_id, parse_id
from kvstore.gateways.redis.collections.stream_reads import parse_block_ms, split_streams
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import INT_MAX, parse_int
from kvstore.gateways.redis.core.replies import NULL_ARRAY, RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify
from kvstore.gateways.redis.streams.groups import ConsumerGroup, Delivery, find_entries, find_group
from kvstore.gateways.redis.streams.lookup import load_group
from kvstore.gateways.redis.streams.progress import read_history
from kvstore.gateways.redis.structures.stream import ID_MAX, RedisStream

group: Final = CommandGroup[RedisTransaction]("stream", CommandFlag.WRITE)

_NEW_ENTRIES: Final = ID_MAX
"""The id that `>` stands for."""
_LIMIT_AFTER_BLOCKING: Final = 1000
"""The most entries that a command without COUNT gets once it has blocked."""


@dataclass(slots=True)
class _GroupRead:
    """The arguments of XREADGROUP."""

    group: bytes = b""
    consumer: bytes = b""
    limit: int = INT_MAX
    block_ms: int | None = None
    needs_ack: bool = True
    keys: list[bytes] = field(default_factory=list)
    ids: list[bytes] = field(default_factory=list)


def _parse_read(arguments: list[bytes]) -> _GroupRead:
    read, index, has_group = _GroupRead(), 0, False
    while not read.keys:
        option = arguments[index].upper() if index < len(arguments) else b""
        match option, arguments[index + 1 : index + 3]:
            case b"GROUP", [name, consumer]:
                read.group, read.consumer, has_group = name, consumer, True
                index += 3
            case b"COUNT", [number, *_]:
                read.limit = max(parse_int(number), 0) or INT_MAX
                index += 2
            case b"BLOCK", [number, *_]:
                read.block_ms = parse_block_ms(number)
                index += 2
            case b"NOACK", _:
                read.needs_ack = False
                index += 1
            case b"STREAMS", [_, *_]:
                read.keys, read.ids = split_streams(arguments[index + 1 :])
            case _:
                raise syntax_error()
    if not has_group:
        raise RedisError("ERR Missing GROUP option for XREADGROUP")
    return read


def _read_keys(arguments: list[bytes]) -> list[bytes]:
    try:
        return _parse_read(arguments).keys
    except RedisError:
        return []


def _parse_position(word: bytes) -> int:
    if word == b"$":
        raise RedisError(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history"
            " of this consumer by specifying a proper ID, or use the > ID to get new messages. The"
            " $ ID would just return an empty result set."
        )
    return _NEW_ENTRIES if word == b">" else parse_id(word)


@group.command(
    "XREADGROUP",
    -7,
    CommandFlag.BLOCKING,
    _read_keys,
    "Delivery times come from the gateway's clock.",
)
async def _xreadgroup(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    read = _parse_read(arguments)
    if txn.was_blocked:
        await _check_still_exists(txn, read)
        if read.limit == INT_MAX:
            read.limit = _LIMIT_AFTER_BLOCKING
    found: list[tuple[bytes, Reply]] = []
    for key, word in zip(read.keys, read.ids, strict=True):
        if txn.must_block and read.block_ms is not None and word == b">":
            continue
        consumers = await load_group(txn, key, read.group, " in XREADGROUP with GROUP option")
        after_id = _parse_position(word)
        if after_id != _NEW_ENTRIES:
            entries = await _deliver_again(consumers, read, after_id, txn.now_ms)
        elif not (entries := await _deliver_new(consumers, read, txn.now_ms)):
            continue
        if await consumers.touch_consumer(read.consumer, txn.now_ms):
            notify(txn, "xgroup-createconsumer", key)
        await save(txn, consumers.stream)
        found.append((key, entries))
    if found:
        return dict(found) if txn.protocol == 3 else [[*each] for each in found]
    if read.block_ms is None:
        return NULL_ARRAY
    timeout_s = read.block_ms / 1000 or None
    return txn.block(read.keys, timeout_s, wakes_on_delete=True, awaited=[read.group, *read.keys])


async def _check_still_exists(txn: RedisTransaction, read: _GroupRead) -> None:
    """Raises RedisError if a stream or its group was removed while the command was blocked."""
    for key in read.keys:
        value = await txn.lookup(key)
        if value is None or value.kind is not ValueType.STREAM:
            raise RedisError("UNBLOCKED the stream key no longer exists")
        if await find_group(await load(txn, key, RedisStream), read.group) is None:
            raise RedisError(
                "NOGROUP the consumer group this client was blocked on no longer exists"
            )


async def _deliver_new(consumers: ConsumerGroup, read: _GroupRead, now_ms: int) -> list[Reply]:
    """Returns the entries that the group has not seen yet, and makes them pending."""
    stream = consumers.stream
    start = await stream.count_below(consumers.last_id + 1)
    entries = await stream.slice(start, start + read.limit)
    if not entries:
        return []
    ids = [entry.id for entry in entries]
    history = await read_history(stream)
    await consumers.set_position(ids[-1], history.entries_read_after(consumers.entries_read, ids))
    if read.needs_ack:
        old = await consumers.find_pending(ids)  # XGROUP SETID may have moved the group back
        await consumers.update_pending(old, dict.fromkeys(ids, Delivery(read.consumer, now_ms, 1)))
    return [[format_id(entry.id), entry.fields] for entry in entries]


async def _deliver_again(
    consumers: ConsumerGroup, read: _GroupRead, after_id: int, now_ms: int
) -> list[Reply]:
    """Returns the consumer's pending entries after `after_id`. A deleted entry has no fields."""
    positions = await consumers.pending_positions(read.consumer, after_id + 1)
    pending = await consumers.pending_at(positions[: read.limit], read.consumer)
    fields = await find_entries(consumers.stream, pending)
    await consumers.update_pending(
        pending,
        {each: Delivery(read.consumer, now_ms, pending[each].next_attempt) for each in fields},
    )
    return [[format_id(each), fields.get(each, NULL_ARRAY)] for each in pending]


@group.command("XACK", -4)
async def _xack(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name, *words = arguments
    consumers = await find_group(await load(txn, key, RedisStream), name)
    if consumers is None:
        return 0
    if pending := await consumers.find_pending(list(map(parse_id, words))):
        await consumers.update_pending(pending, dict.fromkeys(pending))
        await save(txn, consumers.stream)
    return len(pending)
