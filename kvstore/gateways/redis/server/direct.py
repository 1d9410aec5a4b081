"""Runs GET and a plain SET as single operations of the cluster, without a transaction."""

import time
from collections.abc import Callable

from kvstore import OutcomeUnknown, Put
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.commands.expiry import parse_ttl_ms
from kvstore.gateways.redis.core.command import CommandCall
from kvstore.gateways.redis.core.layout import ValueType, pack_value, unpack_value
from kvstore.gateways.redis.core.observers import ReadObserver, WriteMarks
from kvstore.gateways.redis.core.replies import OK, Reply, wrong_type
from kvstore.gateways.redis.core.store import UserStore, ttl_s


def is_direct(call: CommandCall, notified: bytes) -> bool:
    """Returns whether `call` needs no transaction: GET, or SET with at most EX or PX.

    A command needs a transaction to publish an event of the classes `notified`.
    """
    name, arguments = call.command.name, call.arguments
    if name == "SET" and not notified:
        return len(arguments) == 2 or (
            len(arguments) == 4 and arguments[2].upper() in (b"EX", b"PX")
        )
    return name == "GET" and b"m" not in notified


async def run_direct(
    store: UserStore,
    key: bytes,
    call: CommandCall,
    tracked: ReadObserver | None,
    is_awaited: Callable[[], bool],
) -> Reply:
    """Runs a GET or a plain SET as one get or put of the cluster key `key`.

    A put in doubt goes on while `is_awaited` returns True. Raises RedisError, or the errors
    of the kvstore client.
    """
    arguments = call.arguments
    if store.doubts.by_partition:
        await store.doubts.settle([key])
    if call.command.name == "GET":
        stored = await store.client.get(key)
        store.count_lookups(int(stored is not None), int(stored is None))
        if stored is None:
            return None
        kind, payload = unpack_value(stored)
        if kind is not ValueType.STRING:
            raise wrong_type()
        return payload
    ttl_ms = None
    if len(arguments) == 4:
        now_ms = time.time_ns() // 1_000_000
        unit = arguments[2].upper()
        ttl_ms = parse_ttl_ms("set", unit, arguments[3], now_ms, must_be_positive=True)
    stored = pack_value(ValueType.STRING, arguments[1])
    await store.check_size(len(stored))
    write = _put(store, key, Put(key, stored, ttl_s(ttl_ms)), is_awaited)
    try:
        await (
            write if store.observer is None else store.observer.announce(write, {key: [tracked]})
        )
    except OutcomeUnknown:
        store.doubts.add(store.client, [key])
        raise
    finally:  # a put that fails may still have taken effect
        store.sweep_plans[store.layout.database_prefix_of(key)].note_blind_write(key)
    store.recent.put(key, stored, ttl_ms)
    store.note_writes((key,))
    return OK


async def _put(
    store: UserStore, key: bytes, put: Put, is_awaited: Callable[[], bool]
) -> WriteMarks:
    return {key: await gateway_hooks.apply_put(store.client, put, is_awaited, None)}
