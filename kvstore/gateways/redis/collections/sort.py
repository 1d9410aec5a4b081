"""The SORT command, which sorts the members of a list, set or sorted set.

Members are compared by their own values, or by the values of other keys (BY).
"""

from dataclasses import dataclass, field
from functools import partial
from typing import Final

from kvstore.gateways.redis.collections.access import create, load
from kvstore.gateways.redis.collections.saving import save_change
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import parse_float, parse_int
from kvstore.gateways.redis.core.replies import LimitExceeded, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify_if_new
from kvstore.gateways.redis.structures.maps import RedisHash, RedisSet
from kvstore.gateways.redis.structures.sorted_set import SortedSet
from kvstore.gateways.redis.structures.structure import RedisList

group: Final = CommandGroup[RedisTransaction]("generic")

LOOKUPS_MAX: Final = 100_000
_DIFFERENCE: Final = (
    f"ALPHA compares bytes, whatever the locale. BY and GET look up at most {LOOKUPS_MAX:,} values."
)


@dataclass(slots=True)
class _Options:
    by: bytes = b"#"
    gets: list[bytes] = field(default_factory=list)
    offset: int = 0
    limit: int = -1
    is_descending: bool = False
    is_alpha: bool = False
    sorts: bool = True
    destination: bytes | None = None


def _parse(words: list[bytes], *, may_store: bool) -> _Options:
    options, index = _Options(), 0
    while index < len(words):
        match words[index].upper(), words[index + 1 : index + 3]:
            case (b"ASC" | b"DESC") as direction, _:
                options.is_descending, used = direction == b"DESC", 0
            case b"ALPHA", _:
                options.is_alpha, used = True, 0
            case b"LIMIT", [offset, limit]:
                options.offset, options.limit, used = max(parse_int(offset), 0), parse_int(limit), 2
            case b"STORE", [key, *_] if may_store:
                options.destination, used = key, 1
            case b"BY", [pattern, *_]:
                options.by, options.sorts, used = pattern, options.sorts and b"*" in pattern, 1
            case b"GET", [pattern, *_]:
                options.gets.append(pattern)
                used = 1
            case _:
                raise syntax_error()
        index += 1 + used
    return options


async def _members(txn: RedisTransaction, key: bytes, options: _Options) -> list[bytes]:
    value = await txn.lookup(key)
    if value is not None and value.kind is ValueType.SET:
        members = await (await load(txn, key, RedisSet)).members()
        members.sort()  # as Redis does in scripts, so that they are deterministic
    elif value is not None and value.kind is ValueType.ZSET:
        scored = await load(txn, key, SortedSet)
        members = [member for member, _ in await scored.slice(0, len(scored))]
    else:
        members = await (await load(txn, key, RedisList)).tree.all()
    return members[::-1] if options.is_descending and not options.sorts else members


async def _look_up(
    txn: RedisTransaction, pattern: bytes, members: list[bytes]
) -> list[bytes | None]:
    """Returns for each member the value that `pattern` names: `#`, `key*` or `key*->field`."""
    if pattern == b"#":
        return [*members]
    before, star, after = pattern.partition(b"*")
    if not star:
        return [None] * len(members)
    suffix, _, hash_field = after.partition(b"->")
    keys = [before + member + (suffix if hash_field else after) for member in members]
    await txn.prefetch(keys)
    found: list[bytes | None] = []
    for key in keys:
        value = await txn.lookup(key)
        if value is None or value.kind is not (ValueType.HASH if hash_field else ValueType.STRING):
            found.append(None)
        elif hash_field:
            found.append(await (await load(txn, key, RedisHash)).get(hash_field))
        else:
            found.append(value.payload)
    return found


def _check_lookups(patterns: list[bytes], members: list[bytes]) -> None:
    if patterns != [b"#"] and len(patterns) * len(members) > LOOKUPS_MAX:
        raise LimitExceeded(f"ERR SORT would look up more than {LOOKUPS_MAX} values")


async def _sorted(txn: RedisTransaction, members: list[bytes], options: _Options) -> list[bytes]:
    _check_lookups([options.by], members)
    weighted = list(zip(await _look_up(txn, options.by, members), members, strict=True))
    error = "ERR One or more scores can't be converted into double"
    weighted.sort(
        key=lambda each: (
            (each[0] is not None, each[0] or b"")
            if options.is_alpha
            else (parse_float(each[0] or b"0", error), each[1])
        ),
        reverse=options.is_descending,
    )
    return [member for _, member in weighted]


async def _sort(txn: RedisTransaction, arguments: list[bytes], *, may_store: bool) -> Reply:
    options = _parse(arguments[1:], may_store=may_store)
    members = await _members(txn, arguments[0], options)
    if options.sorts:
        members = await _sorted(txn, members, options)
    members = members[options.offset :][: None if options.limit < 0 else options.limit]
    patterns = options.gets or [b"#"]
    _check_lookups(patterns, members)
    columns = [await _look_up(txn, pattern, members) for pattern in patterns]
    values = [value for row in zip(*columns, strict=True) for value in row]
    if options.destination is None:
        return values
    await txn.prefetch([options.destination])  # so that the sweeper learns what it replaces
    if values:
        await notify_if_new(txn, options.destination)
    stored = create(txn, options.destination, RedisList)
    await stored.tree.splice(0, 0, [value or b"" for value in values])
    await save_change(txn, stored, "sortstore")
    return len(values)


group.command("SORT", -2, CommandFlag.WRITE, difference=_DIFFERENCE)(partial(_sort, may_store=True))
group.command("SORT_RO", -2, CommandFlag.READONLY, difference=_DIFFERENCE)(
    partial(_sort, may_store=False)
)
