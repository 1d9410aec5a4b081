"""The commands that treat a string as an array of bits. Bit 0 is the highest bit of byte 0."""

import operator
import re
from collections.abc import Iterator
from functools import reduce
from typing import Final, NamedTuple

from kvstore.gateways.redis.commands.strings import index_range
from kvstore.gateways.redis.core.command import CommandFlag, CommandGroup
from kvstore.gateways.redis.core.layout import ValueType
from kvstore.gateways.redis.core.numbers import parse_count, parse_int
from kvstore.gateways.redis.core.replies import RedisError, Reply, syntax_error
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.notifications.events import notify

group: Final = CommandGroup[RedisTransaction]("bitmap")

_BITS_MAX: Final = 1 << 32
_BAD_OFFSET: Final = "ERR bit offset is not an integer or out of range"
_BAD_BIT: Final = "ERR bit is not an integer or out of range"
_FIELD_TYPE: Final = re.compile(rb"([iu])([1-9][0-9]?)")
_OPERATORS: Final = {b"AND": operator.and_, b"OR": operator.or_, b"XOR": operator.xor}
_REWRITES: Final = "Rewrites the whole string."


def _parse_offset(data: bytes, unit: int = 1) -> int:
    offset = parse_count(data, _BAD_OFFSET) * unit
    if offset >= _BITS_MAX:
        raise RedisError(_BAD_OFFSET)
    return offset


def _read_bits(value: bytes | bytearray, offset: int, width: int) -> int:
    """Returns `width` bits from `offset` on, as an unsigned number. Missing bits are 0."""
    first, end = offset // 8, (offset + width + 7) // 8
    number = int.from_bytes(value[first:end].ljust(end - first, b"\0"))
    return number >> (8 * end - offset - width) & ((1 << width) - 1)


def _write_bits(value: bytearray, offset: int, width: int, number: int) -> None:
    """Overwrites `width` existing bits of `value` with the lowest bits of `number`."""
    first, end = offset // 8, (offset + width + 7) // 8
    flipped = (_read_bits(value, offset, width) ^ number) & ((1 << width) - 1)
    changed = int.from_bytes(value[first:end]) ^ flipped << (8 * end - offset - width)
    value[first:end] = changed.to_bytes(end - first)


async def _zero_padded(txn: RedisTransaction, value: bytes | None, bits: int) -> bytearray:
    await txn.store.check_size((bits + 7) // 8)
    return bytearray((value or b"").ljust((bits + 7) // 8, b"\0"))


@group.command("GETBIT", 3, CommandFlag.READONLY)
async def _getbit(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    offset = _parse_offset(arguments[1])
    return _read_bits(await txn.get(arguments[0], ValueType.STRING) or b"", offset, 1)


@group.command("SETBIT", 4, CommandFlag.WRITE, difference=_REWRITES)
async def _setbit(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, offset, bit = arguments[0], _parse_offset(arguments[1]), arguments[2]
    if bit not in (b"0", b"1"):
        raise RedisError(_BAD_BIT)
    old = await txn.get(key, ValueType.STRING)
    value = await _zero_padded(txn, old, offset + 1)
    previous = _read_bits(value, offset, 1)
    _write_bits(value, offset, 1, int(bit))
    if bytes(value) != old:
        await txn.put(key, ValueType.STRING, bytes(value))
        notify(txn, "setbit", key)
    return previous


def _parse_unit(words: list[bytes]) -> int:
    """Parses BYTE or BIT, and returns the number of bits in that unit."""
    units = {(): 8, (b"BYTE",): 8, (b"BIT",): 1}
    if (unit := units.get(tuple(map(bytes.upper, words)))) is None:
        raise syntax_error()
    return unit


@group.command("BITCOUNT", -2, CommandFlag.READONLY)
async def _bitcount(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, *words = arguments
    value = await txn.get(key, ValueType.STRING)
    if value is None:
        return 0
    if len(words) not in (0, 2, 3):
        raise syntax_error()
    start, end = map(parse_int, words[:2] or [b"0", b"-1"])
    if end < start < 0:
        return 0
    unit = _parse_unit(words[2:])
    wanted = index_range(start, end, 8 * len(value) // unit)
    return _read_bits(value, wanted.start * unit, len(wanted) * unit).bit_count() if wanted else 0


@group.command("BITPOS", -3, CommandFlag.READONLY)
async def _bitpos(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, bit, words = arguments[0], parse_int(arguments[1]), arguments[2:]
    if bit not in (0, 1):
        raise RedisError("ERR The bit argument must be 1 or 0.")
    value = await txn.get(key, ValueType.STRING)
    if value is None:
        return -bit
    if len(words) > 3:
        raise syntax_error()
    start, unit = parse_int(words[0]) if words else 0, _parse_unit(words[2:])
    length = 8 * len(value) // unit
    end = parse_int(words[1]) if len(words) > 1 else -1
    wanted = index_range(max(0, start + length) if start < 0 else start, end, length)
    if not wanted:
        return -1
    width = len(wanted) * unit
    bits = _read_bits(value, wanted.start * unit, width)
    matching = bits if bit else bits ^ ((1 << width) - 1)
    if not matching and (bit or len(words) > 1):  # without an end, zeros follow the string
        return -1
    return wanted.stop * unit - matching.bit_length()


@group.command("BITOP", -4, CommandFlag.WRITE, slice(1, None))
async def _bitop(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    operation, target, *keys = arguments
    operation = operation.upper()
    if operation != b"NOT" and operation not in _OPERATORS:
        raise syntax_error()
    if operation == b"NOT" and len(keys) > 1:
        raise RedisError("ERR BITOP NOT must be called with a single source key.")
    values = [await txn.get(key, ValueType.STRING) or b"" for key in keys]
    length = max(map(len, values))
    numbers = (int.from_bytes(value, "little") for value in values)
    if operation == b"NOT":
        result = next(numbers) ^ ((1 << 8 * length) - 1)
    else:
        result = reduce(_OPERATORS[operation], numbers)
    if length:
        await txn.put(target, ValueType.STRING, result.to_bytes(length, "little"), None)
        notify(txn, "set", target)
    elif await txn.lookup(target) is not None:
        txn.delete(target)
        notify(txn, "del", target)
    return length


class _BitfieldOp(NamedTuple):
    """One operation of BITFIELD."""

    action: bytes
    is_signed: bool
    width: int
    offset: int
    operand: int
    overflow: bytes

    def run(self, value: bytearray) -> int | None:
        """Applies the operation to `value`, and returns its reply."""
        minimum = -(1 << (self.width - 1)) if self.is_signed else 0
        count = 1 << self.width
        old = (_read_bits(value, self.offset, self.width) - minimum) % count + minimum
        if self.action == b"GET":
            return old
        if self.action == b"INCRBY":
            new = old + self.operand
        else:
            new = self.operand if self.is_signed else self.operand % (1 << 64)
        if self.overflow == b"SAT":
            new = min(max(new, minimum), minimum + count - 1)
        elif self.overflow == b"FAIL" and not minimum <= new < minimum + count:
            return None
        _write_bits(value, self.offset, self.width, new)
        return old if self.action == b"SET" else (new - minimum) % count + minimum


def _parse_fields(words: list[bytes]) -> Iterator[_BitfieldOp]:
    position, overflow = 0, b"WRAP"
    while position < len(words):
        action = words[position].upper()
        count = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}.get(action)
        if count is None or position + count >= len(words):
            raise syntax_error()
        kind, *rest = words[position + 1 : position + 1 + count]
        position += 1 + count
        if action == b"OVERFLOW":
            if (overflow := kind.upper()) not in (b"WRAP", b"SAT", b"FAIL"):
                raise RedisError("ERR Invalid OVERFLOW type specified")
            continue
        parsed = _FIELD_TYPE.fullmatch(kind)
        if parsed is None or int(parsed[2]) > (64 if parsed[1] == b"i" else 63):
            raise RedisError(
                "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not "
                "supported but i64 is."
            )
        width = int(parsed[2])
        unit = width if rest[0].startswith(b"#") else 1
        offset = _parse_offset(rest[0].removeprefix(b"#"), unit)
        operand = 0 if action == b"GET" else parse_int(rest[1])
        yield _BitfieldOp(action, parsed[1] == b"i", width, offset, operand, overflow)


@group.command("BITFIELD", -2, CommandFlag.WRITE, difference=_REWRITES)
async def _bitfield(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    key, fields = arguments[0], list(_parse_fields(arguments[1:]))
    old = await txn.get(key, ValueType.STRING)
    ends = [each.offset + each.width for each in fields if each.action != b"GET"]
    value = await _zero_padded(txn, old, max(ends, default=0))
    replies = [each.run(value) for each in fields]
    if ends and bytes(value) != old:
        await txn.put(key, ValueType.STRING, bytes(value))
        notify(txn, "setbit", key)
    return replies


@group.command("BITFIELD_RO", -2, CommandFlag.READONLY)
async def _bitfield_ro(txn: RedisTransaction, arguments: list[bytes]) -> Reply:
    if {each.action for each in _parse_fields(arguments[1:])} - {b"GET"}:
        raise RedisError("ERR BITFIELD_RO only supports the GET subcommand")
    return await _bitfield(txn, arguments)
