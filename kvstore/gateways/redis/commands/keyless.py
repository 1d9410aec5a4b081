"""The keyless commands that are allowed in transactions and scripts."""

import time
from typing import Final

from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_count, parse_int
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply, wrong_arity
from kvstore.gateways.redis.core.store import check_key_length
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.channels import (
    EVENTS,
    SETTING,
    SHARD,
    event_of_message,
    names_no_database,
)
from kvstore.gateways.redis.notifications.events import new_event_key
from kvstore.gateways.redis.subscribers.followed import CHECKS_PER_S

group: Final = CommandGroup[RedisTransaction]("server")
pubsub_group: Final = CommandGroup[RedisTransaction]("pubsub")

_NO_REPLICAS: Final = "Replies OK and has no effect, as in Valkey. Reads always go to a leader."


@pubsub_group.command(
    "PUBLISH",
    3,
    keys=NO_KEYS,
    difference="The message may arrive after the reply. On a gateway with more than "
    f"{CHECKS_PER_S} messages a second, the count may lag behind the subscriptions of other "
    "gateways by milliseconds.",
)
async def _publish(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    channel, message = arguments
    if channel.startswith((EVENTS, SETTING)):
        raise RedisError("ERR the start of the channel's name is reserved for notifications")
    if txn.store.has_login and names_no_database(channel):
        raise RedisError("ERR a notification channel must name a database, as __keyevent@0__:del")
    key = check_key_length(txn.store.layout.channel(channel))
    event = event_of_message(channel, message)
    if event is not None and event.database not in txn.store.public_databases:
        key, message = new_event_key(txn.store, event.database), event.encode()
        await txn.buffer.read(key)  # only the database's readers may count its subscribers
    await txn.store.check_size(len(message))
    await txn.store.follow_subscribers()
    txn.buffer.messages.append((key, message))
    return txn.store.count_subscribers(channel)


@pubsub_group.command("SPUBLISH", 3, keys=NO_KEYS, difference="As PUBLISH.")
async def _spublish(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _publish(txn, [SHARD + arguments[0], arguments[1]])


@group.command("READWRITE", 1, keys=NO_KEYS, difference=_NO_REPLICAS)
@group.command("READONLY", 1, keys=NO_KEYS, difference=_NO_REPLICAS)
async def _choose_replicas(_txn: RedisTransaction, _arguments: list[bytes]) -> Reply:
    return OK


@group.command("PING", -1, keys=NO_KEYS, difference="Does not ask the cluster.")
async def _ping(_txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    if len(arguments) > 1:
        raise wrong_arity("ping")
    return arguments[0] if arguments else "PONG"


@group.command("ECHO", 2, keys=NO_KEYS)
async def _echo(_txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return arguments[0]


@group.command("TIME", 1, keys=NO_KEYS, difference="The time on the gateway's machine.")
async def _time(_txn: RedisTransaction, _arguments: list[bytes]) -> Reply:
    return [b"%d" % each for each in divmod(time.time_ns() // 1000, 1_000_000)]


@group.command(
    "WAIT",
    3,
    CommandFlag.NOSCRIPT,
    NO_KEYS,
    "Replies at once, since every write is already on a majority. Returns the number that was "
    "asked for, but at most the number of further replicas that every partition has.",
)
async def _wait(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    replicas = parse_int(arguments[0])
    parse_count(arguments[1], "ERR timeout is not an integer or out of range")
    if replicas <= 0:
        return 0
    partitions = (await txn.store.client.cluster_map()).partitions
    return min(replicas, *(len(each.members) - 1 for each in partitions))


@group.command(
    "FUNCTION FLUSH", -2, CommandFlag.NOSCRIPT, NO_KEYS, "There are no functions to delete."
)
async def _function_flush(_txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    if b" ".join(arguments).upper() not in (b"", b"SYNC", b"ASYNC"):
        raise RedisError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return OK
