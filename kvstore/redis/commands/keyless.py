"""The keyless commands that are allowed in transactions and scripts."""

from __future__ import annotations

import time
from typing import Final

from kvstore.redis.core.command import NO_KEYS, Flag, Group
from kvstore.redis.core.numbers import parse_count, parse_int
from kvstore.redis.core.replies import OK, RedisError, Reply, wrong_arity
from kvstore.redis.core.store import checked_key
from kvstore.redis.core.transaction import Transaction

group: Final = Group[Transaction]("server")
publishing: Final = Group[Transaction]("pubsub")


@publishing.command(
    "PUBLISH",
    3,
    keys=NO_KEYS,
    difference="Reaches the subscribers of all gateways, but counts only those of this one. The "
    "message may arrive after the reply.",
)
async def _publish(txn: Transaction, arguments: list[bytes]) -> Reply:
    channel, message = arguments
    txn.store.check_size(len(message))
    txn.buffer.messages.append((checked_key(txn.store.layout.channel(channel)), message))
    return txn.store.count_subscribers(channel)


@group.command("PING", -1, keys=NO_KEYS, difference="Does not ask the cluster.")
async def _ping(_txn: Transaction, arguments: list[bytes]) -> Reply:
    if len(arguments) > 1:
        raise wrong_arity("ping")
    return arguments[0] if arguments else "PONG"


@group.command("ECHO", 2, keys=NO_KEYS)
async def _echo(_txn: Transaction, arguments: list[bytes]) -> Reply:
    return arguments[0]


@group.command("TIME", 1, keys=NO_KEYS, difference="The time on the gateway's machine.")
async def _time(_txn: Transaction, _arguments: list[bytes]) -> Reply:
    return [b"%d" % each for each in divmod(time.time_ns() // 1000, 1_000_000)]


@group.command(
    "WAIT",
    3,
    Flag.NOSCRIPT,
    NO_KEYS,
    "Returns the number that was asked for at once, since every write is already on a majority.",
)
async def _wait(_txn: Transaction, arguments: list[bytes]) -> Reply:
    replicas = parse_int(arguments[0])
    parse_count(arguments[1], "ERR timeout is not an integer or out of range")
    return max(0, replicas)


@group.command("FUNCTION FLUSH", -2, Flag.NOSCRIPT, NO_KEYS, "There are no functions to delete.")
async def _function_flush(_txn: Transaction, arguments: list[bytes]) -> Reply:
    if b" ".join(arguments).upper() not in (b"", b"SYNC", b"ASYNC"):
        raise RedisError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return OK
