"""Finds the consumer group that a command names, with the errors that Redis gives."""

from kvstore.gateways.redis.collections.access import load
from kvstore.gateways.redis.core.replies import RedisError, decode_text
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.streams.groups import ConsumerGroup, find_group
from kvstore.gateways.redis.structures.stream import RedisStream


async def load_group(
    txn: RedisTransaction, key: bytes, name: bytes, context: str = ""
) -> ConsumerGroup:
    """Returns the group `name` of the stream `key`. `context` ends the error if there is none."""
    group = await find_group(await load(txn, key, RedisStream), name)
    if group is None:
        raise RedisError(
            f"NOGROUP No such key '{decode_text(key)}' or consumer group"
            f" '{decode_text(name)}'{context}"
        )
    return group


async def require_group(stream: RedisStream, name: bytes) -> ConsumerGroup:
    """Returns the group `name` of a stream that exists. Raises RedisError if there is none."""
    group = await find_group(stream, name)
    if group is None:
        raise RedisError(
            f"NOGROUP No such consumer group '{decode_text(name)}' for key name"
            f" '{decode_text(stream.key)}'"
        )
    return group


def subcommand_error(command: str, subcommand: str) -> RedisError:
    """Returns the error for wrong options of a subcommand."""
    return RedisError(
        f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {command}"
        " HELP."
    )
