"""Observes whether the keys of commands exist: for hits and misses, `keymiss` and `new`."""

from collections.abc import Awaitable
from dataclasses import replace
from functools import partial

from kvstore.gateways.redis.core.command import (
    NO_KEYS,
    CommandCall,
    CommandFlag,
    CommandGroup,
    RedisCommand,
)
from kvstore.gateways.redis.core.replies import Reply
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify


def observed(group: CommandGroup[RedisTransaction]) -> CommandGroup[RedisTransaction]:
    """Returns a copy of `group` whose commands on keys are observed."""
    copy = CommandGroup[RedisTransaction](group.name)
    for command in group.commands:
        run = _read if CommandFlag.READONLY in command.flags else _write
        has_keys = command.keys != NO_KEYS
        copy.commands.append(
            replace(command, function=partial(run, command)) if has_keys else command
        )
    return copy


async def _read(command: RedisCommand, txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    reply = await command.function(txn, arguments)
    keys = CommandCall(command, arguments).keys
    missing = [key for key in keys if await txn.buffer.read(txn.stored_key(key)) is None]
    txn.buffer.hits += len(keys) - len(missing)
    txn.buffer.misses += len(missing)
    notify(txn, "keymiss", *missing)
    return reply


def _write(
    command: RedisCommand, txn: RedisTransaction, arguments: list[bytes]
) -> Awaitable[Reply]:
    if b"n" in txn.notified:
        return _write_and_announce(command, txn, arguments)
    return command.function(txn, arguments)


async def _write_and_announce(
    command: RedisCommand, txn: RedisTransaction, arguments: list[bytes]
) -> Reply:
    """Runs a command, and publishes `new` for the keys that it creates, before its own events."""
    keys = dict.fromkeys(CommandCall(command, arguments).keys)
    await txn.prefetch(keys)
    absent = [key for key in keys if await txn.lookup(key) is None]
    messages = txn.buffer.messages
    first = len(messages)
    reply = await command.function(txn, arguments)
    own_events, messages[first:] = messages[first:], []
    notify(txn, "new", *[key for key in absent if await txn.lookup(key) is not None])
    messages += own_events
    return reply
