"""XGROUP, which creates and removes consumer groups and consumers."""

from typing import Final

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.collections.stream_ids import parse_id
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.streams.groups import UNKNOWN, ConsumerGroup, find_group
from kvstore.gateways.redis.streams.lookup import require_group, subcommand_error
from kvstore.gateways.redis.structures.stream import ID_MAX, RedisStream

group: Final = CommandGroup[RedisTransaction]("stream", CommandFlag.WRITE)


async def _load_existing(txn: RedisTransaction, key: bytes) -> RedisStream:
    stream = await load(txn, key, RedisStream)
    if not stream.collection.exists:
        raise RedisError(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want"
            " to use the MKSTREAM option to create an empty stream automatically."
        )
    return stream


def _parse_options(subcommand: str, words: list[bytes]) -> tuple[int, bool]:
    """Returns the value of ENTRIESREAD, and whether MKSTREAM is given."""
    entries_read, creates_stream = UNKNOWN, False
    options = iter(words)
    for option in map(bytes.upper, options):
        if option == b"MKSTREAM" and subcommand == "CREATE":
            creates_stream = True
        elif option == b"ENTRIESREAD" and (number := next(options, None)) is not None:
            if (entries_read := parse_int(number)) < UNKNOWN:
                raise RedisError("ERR value for ENTRIESREAD must be positive or -1")
        else:
            raise subcommand_error("XGROUP", subcommand)
    return entries_read, creates_stream


@group.command("XGROUP CREATE", -5)
async def _create(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name, position, *options = arguments
    entries_read, creates_stream = _parse_options("CREATE", options)
    stream = await (load(txn, key, RedisStream) if creates_stream else _load_existing(txn, key))
    if len(options) > 3:
        raise subcommand_error("XGROUP", "CREATE")
    last_id = stream.metadata.last_id if position == b"$" else parse_id(position)
    if await find_group(stream, name) is not None:
        raise RedisError("BUSYGROUP Consumer Group name already exists")
    await ConsumerGroup(stream, name).set_position(last_id, entries_read)
    await save_change(txn, stream, "xgroup-create")
    return OK


@group.command("XGROUP SETID", -5)
async def _set_id(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name, position, *options = arguments
    entries_read, _ = _parse_options("SETID", options)
    stream = await _load_existing(txn, key)
    consumers = await require_group(stream, name)
    if len(options) > 2:
        raise subcommand_error("XGROUP", "SETID")
    symbols = {b"$": stream.metadata.last_id, b"-": 0, b"+": ID_MAX}
    last_id = symbols[position] if position in symbols else parse_id(position)
    await consumers.set_position(last_id, entries_read)
    await save_change(txn, stream, "xgroup-setid")
    return OK


@group.command("XGROUP DESTROY", 4)
async def _destroy(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name = arguments
    stream = await _load_existing(txn, key)
    consumers = await find_group(stream, name)
    if consumers is None:
        return 0
    await consumers.destroy()
    await save_change(txn, stream, "xgroup-destroy")
    return 1


@group.command("XGROUP CREATECONSUMER", 5)
async def _create_consumer(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name, consumer = arguments
    consumers = await require_group(await _load_existing(txn, key), name)
    if await consumers.has_consumer(consumer):
        return 0
    await consumers.touch_consumer(consumer, txn.now_ms)
    await save_change(txn, consumers.stream, "xgroup-createconsumer")
    return 1


@group.command("XGROUP DELCONSUMER", 5)
async def _delete_consumer(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, name, consumer = arguments
    consumers = await require_group(await _load_existing(txn, key), name)
    if not await consumers.has_consumer(consumer):
        return 0
    pending = await consumers.remove_consumer(consumer)
    await save_change(txn, consumers.stream, "xgroup-delconsumer")
    return pending
