"""The commands on strings and counters."""

import asyncio
from fractions import Fraction
from functools import partial
from typing import Final, NamedTuple

from kvstore.gateways.redis.commands.expiry import TTL_OPTIONS, change_ttl, parse_ttl_ms
from kvstore.gateways.redis.core.buffer import KEEP_TTL, TtlMs
from kvstore.gateways.redis.core.command import ALL_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import (
    INT_MIN,
    add_ints,
    add_long_doubles,
    parse_int,
    parse_long_double,
)
from kvstore.gateways.redis.core.reads import KEYS_PER_TURN
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply, syntax_error, wrong_arity
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify

group: Final = CommandGroup[RedisTransaction]("string")

_BLIND_WRITE: Final = CommandFlag.WRITE | CommandFlag.NO_PREFETCH
_EVERY_OTHER_KEY: Final = slice(0, None, 2)


class SetOptions(NamedTuple):
    """The options of SET or GETEX."""

    condition: bytes = b""
    """NX, XX or empty."""
    returns_previous: bool = False
    expiry: bytes = b""
    """One of TTL_OPTIONS, KEEPTTL, PERSIST or empty."""
    time: bytes = b""

    def ttl_ms(self, command: str, now_ms: int) -> TtlMs:
        """Returns the TTL to set. It is 0 or less for a time in the past."""
        if self.expiry in TTL_OPTIONS:
            return parse_ttl_ms(command, self.expiry, self.time, now_ms, must_be_positive=True)
        return KEEP_TTL if self.expiry == b"KEEPTTL" else None


def parse_options(words: list[bytes], flags: tuple[bytes, ...]) -> SetOptions:
    """Parses TTL options, plus NX, XX, GET, KEEPTTL and PERSIST if they are in `flags`."""
    condition, returns_previous, expiry, time = SetOptions()
    rest = iter(words)
    for word in rest:
        option = word.upper()
        if option not in flags and option not in TTL_OPTIONS:
            raise syntax_error()
        if option == b"GET":
            returns_previous = True
        elif option in (b"NX", b"XX"):
            if condition not in (b"", option):
                raise syntax_error()
            condition = option
        else:
            argument = next(rest, None) if option in TTL_OPTIONS else b""
            if expiry not in (b"", option) or argument is None:
                raise syntax_error()
            expiry, time = option, argument
    return SetOptions(condition, returns_previous, expiry, time)


@group.command("GET", 2, CommandFlag.READONLY)
async def _get(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await txn.get(arguments[0], ValueType.STRING)


@group.command("SET", -3, _BLIND_WRITE)
async def _set(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, value, *words = arguments
    options = parse_options(words, (b"NX", b"XX", b"GET", b"KEEPTTL"))
    ttl_ms = options.ttl_ms("set", txn.now_ms)
    previous = await txn.get(key, ValueType.STRING) if options.returns_previous else None
    if options.condition or ttl_ms is KEEP_TTL:
        exists = await txn.lookup(key) is not None
        if options.condition == (b"NX" if exists else b"XX"):
            return previous
    await _write(txn, key, value, ttl_ms)
    return previous if options.returns_previous else OK


async def _write(txn: RedisTransaction, key: bytes, value: bytes, ttl_ms: TtlMs) -> None:
    """Sets `key`, or deletes it if the TTL has already ended."""
    if isinstance(ttl_ms, int) and ttl_ms <= 0:
        txn.delete(key)
        notify(txn, "del", key)
        return
    await txn.put(key, ValueType.STRING, value, ttl_ms)
    notify(txn, "set", key)
    if isinstance(ttl_ms, int):
        notify(txn, "expire", key)


@group.command("SETNX", 3, CommandFlag.WRITE)
async def _setnx(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _msetnx(txn, arguments)


async def _set_with_ttl(
    command: str, unit: bytes, txn: RedisTransaction, arguments: list[bytes]
) -> Reply:
    key, time, value = arguments
    await _write(txn, key, value, SetOptions(expiry=unit, time=time).ttl_ms(command, txn.now_ms))
    return OK


group.command("SETEX", 4, _BLIND_WRITE)(partial(_set_with_ttl, "setex", b"EX"))
group.command("PSETEX", 4, _BLIND_WRITE)(partial(_set_with_ttl, "psetex", b"PX"))


@group.command("GETSET", 3, CommandFlag.WRITE)
async def _getset(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _set(txn, [*arguments, b"GET"])


@group.command("GETDEL", 2, CommandFlag.WRITE)
async def _getdel(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    value = await txn.get(arguments[0], ValueType.STRING)
    if value is not None:
        txn.delete(arguments[0])
        notify(txn, "del", arguments[0])
    return value


@group.command("GETEX", -2, CommandFlag.WRITE)
async def _getex(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, *words = arguments
    options = parse_options(words, (b"PERSIST",))
    value = await txn.get(key, ValueType.STRING)
    if value is not None and options.expiry:
        ttl_ms = options.ttl_ms("getex", txn.now_ms)
        if isinstance(ttl_ms, int):
            await change_ttl(txn, key, ttl_ms)
        elif await txn.ttl_ms(key) is not None:
            await change_ttl(txn, key, None)
    return value


@group.command("MGET", -2, CommandFlag.READONLY, ALL_KEYS)
async def _mget(txn: RedisTransaction, keys: list[bytes]) -> Reply:
    values = [await txn.lookup(key) for key in keys]
    return [each.payload if each and each.kind is ValueType.STRING else None for each in values]


@group.command("MSET", -3, _BLIND_WRITE, _EVERY_OTHER_KEY)
async def _mset(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    if len(arguments) % 2:
        raise wrong_arity("mset")
    for count, (key, value) in enumerate(zip(arguments[::2], arguments[1::2], strict=True), 1):
        await txn.put(key, ValueType.STRING, value, None)
        if not count % KEYS_PER_TURN:
            await asyncio.sleep(0)
    notify(txn, "set", *arguments[::2])
    return OK


@group.command("MSETNX", -3, CommandFlag.WRITE, _EVERY_OTHER_KEY)
async def _msetnx(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    if len(arguments) % 2:
        raise wrong_arity("msetnx")
    for key in arguments[::2]:
        if await txn.lookup(key) is not None:
            return 0
    await _mset(txn, arguments)
    return 1


@group.command("STRLEN", 2, CommandFlag.READONLY)
async def _strlen(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return len(await txn.get(arguments[0], ValueType.STRING) or b"")


@group.command("APPEND", 3, CommandFlag.WRITE)
async def _append(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, suffix = arguments
    value = (await txn.get(key, ValueType.STRING) or b"") + suffix
    await txn.put(key, ValueType.STRING, value)
    notify(txn, "append", key)
    return len(value)


def index_range(start: int, end: int, length: int) -> range:
    """Returns the indexes from `start` to `end` inclusive. Negative ones count from the end."""
    if end < start < 0:
        return range(0)
    start, end = (max(0, each + length) if each < 0 else each for each in (start, end))
    return range(start, min(end + 1, length))


@group.command("SUBSTR", 4, CommandFlag.READONLY)
@group.command("GETRANGE", 4, CommandFlag.READONLY)
async def _getrange(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    start, end = map(parse_int, arguments[1:])
    value = await txn.get(arguments[0], ValueType.STRING) or b""
    wanted = index_range(start, end, len(value))
    return value[wanted.start : wanted.stop]


@group.command("SETRANGE", 4, CommandFlag.WRITE)
async def _setrange(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, offset, piece = arguments[0], parse_int(arguments[1]), arguments[2]
    if offset < 0:
        raise RedisError("ERR offset is out of range")
    value = await txn.get(key, ValueType.STRING) or b""
    if piece:
        await txn.store.check_size(offset + len(piece))
        value = value[:offset].ljust(offset, b"\0") + piece + value[offset + len(piece) :]
        await txn.put(key, ValueType.STRING, value)
        notify(txn, "setrange", key)
    return len(value)


async def _increment(txn: RedisTransaction, key: bytes, increment: int) -> int:
    value = await txn.get(key, ValueType.STRING)
    number = add_ints(0 if value is None else parse_int(value), increment)
    await txn.put(key, ValueType.STRING, b"%d" % number)
    notify(txn, "incrby", key)
    return number


@group.command("INCR", 2, CommandFlag.WRITE)
async def _incr(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _increment(txn, arguments[0], 1)


@group.command("DECR", 2, CommandFlag.WRITE)
async def _decr(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _increment(txn, arguments[0], -1)


@group.command("INCRBY", 3, CommandFlag.WRITE)
async def _incrby(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    return await _increment(txn, arguments[0], parse_int(arguments[1]))


@group.command("DECRBY", 3, CommandFlag.WRITE)
async def _decrby(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    decrement = parse_int(arguments[1])
    if decrement == INT_MIN:
        raise RedisError("ERR decrement would overflow")
    return await _increment(txn, arguments[0], -decrement)


@group.command("INCRBYFLOAT", 3, CommandFlag.WRITE)
async def _incrbyfloat(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, increment = arguments
    value = await txn.get(key, ValueType.STRING)
    number = Fraction(0) if value is None else parse_long_double(value)
    total = add_long_doubles(number, parse_long_double(increment))
    await txn.put(key, ValueType.STRING, total)
    notify(txn, "incrbyfloat", key)
    return total
