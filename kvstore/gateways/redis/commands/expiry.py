"""The commands that set and report TTLs. They use the cluster's native TTLs."""

from functools import partial
from typing import Final

from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import INT_MAX, INT_MIN, parse_int
from kvstore.gateways.redis.core.replies import RedisError, Reply, decode_text
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify

group: Final = CommandGroup[RedisTransaction]("expiry")

TTL_OPTIONS: Final = (b"EX", b"PX", b"EXAT", b"PXAT")
"""The ways to give an expiry: in seconds or milliseconds, from now or as a Unix time."""

_COMPUTED: Final = "Computed from the remaining TTL, so it can be off by a few milliseconds."


def parse_ttl_ms(
    command: str, unit: bytes, time: bytes, now_ms: int, *, must_be_positive: bool = False
) -> int:
    """Returns the TTL that `time` means in `unit`, one of TTL_OPTIONS. It may be negative."""
    time_ms = parse_int(time) * (1 if unit.startswith(b"P") else 1000)
    expiry_ms = time_ms if unit.endswith(b"AT") else now_ms + time_ms
    if time_ms < (1 if must_be_positive else INT_MIN) or expiry_ms > INT_MAX:
        raise RedisError(f"ERR invalid expire time in '{command}' command")
    return expiry_ms - now_ms


async def change_ttl(txn: RedisTransaction, key: bytes, ttl_ms: int | None) -> None:
    """Sets or removes the TTL of the existing `key`, and publishes the keyspace event."""
    await txn.set_ttl(key, ttl_ms)
    notify(txn, "persist" if ttl_ms is None else "expire" if ttl_ms > 0 else "del", key)


def _parse_conditions(words: list[bytes]) -> set[bytes]:
    for word in words:
        if word.upper() not in (b"NX", b"XX", b"GT", b"LT"):
            raise RedisError(f"ERR Unsupported option {decode_text(word)}")
    conditions = {word.upper() for word in words}
    if b"NX" in conditions and len(conditions) > 1:
        raise RedisError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if {b"GT", b"LT"} <= conditions:
        raise RedisError("ERR GT and LT options at the same time are not compatible")
    return conditions


async def _expire(
    command: str, unit: bytes, txn: RedisTransaction, arguments: list[bytes]
) -> Reply:
    key, time, *words = arguments
    conditions = _parse_conditions(words)
    ttl_ms = parse_ttl_ms(command, unit, time, txn.now_ms)
    if await txn.lookup(key) is None:
        return 0
    if conditions:
        current_ms = await txn.ttl_ms(key)
        is_met = {
            b"NX": current_ms is None,
            b"XX": current_ms is not None,
            b"GT": current_ms is not None and ttl_ms > current_ms,
            b"LT": current_ms is None or ttl_ms < current_ms,
        }
        if not all(is_met[each] for each in conditions):
            return 0
    await change_ttl(txn, key, ttl_ms)
    return 1


async def _report_ttl(unit: bytes, txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    if await txn.lookup(arguments[0]) is None:
        return -2
    time_ms = await txn.ttl_ms(arguments[0])
    if time_ms is None:
        return -1
    if unit.endswith(b"AT"):
        time_ms += txn.now_ms
    return time_ms if unit.startswith(b"P") else (time_ms + 500) // 1000


group.command("EXPIRE", -3, CommandFlag.WRITE)(partial(_expire, "expire", b"EX"))
group.command("PEXPIRE", -3, CommandFlag.WRITE)(partial(_expire, "pexpire", b"PX"))
group.command("EXPIREAT", -3, CommandFlag.WRITE)(partial(_expire, "expireat", b"EXAT"))
group.command("PEXPIREAT", -3, CommandFlag.WRITE)(partial(_expire, "pexpireat", b"PXAT"))
group.command("TTL", 2, CommandFlag.READONLY)(partial(_report_ttl, b"EX"))
group.command("PTTL", 2, CommandFlag.READONLY)(partial(_report_ttl, b"PX"))
group.command("EXPIRETIME", 2, CommandFlag.READONLY, difference=_COMPUTED)(
    partial(_report_ttl, b"EXAT")
)
group.command("PEXPIRETIME", 2, CommandFlag.READONLY, difference=_COMPUTED)(
    partial(_report_ttl, b"PXAT")
)


@group.command("PERSIST", 2, CommandFlag.WRITE)
async def _persist(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    (key,) = arguments
    if await txn.lookup(key) is None or await txn.ttl_ms(key) is None:
        return 0
    await change_ttl(txn, key, None)
    return 1
