"""The library `struct`: packs numbers and strings as a 64-bit little-endian C program does."""

import re
import struct
from collections.abc import Callable, Iterator
from typing import Any, Final, Literal, NamedTuple

from kvstore.gateways.redis.scripting.worker.values import ScriptError, to_number, to_string

_OPTION: Final = re.compile(r"([iIc!])([0-9]*)|(.)", re.DOTALL)
_SIZES: Final = dict(zip("bBhHiIlLTfdxcs", (1, 1, 2, 2, 4, 4, 8, 8, 8, 4, 8, 1, 1, 0), strict=True))


class _Field(NamedTuple):
    code: str
    size: int
    order: Literal["little", "big"]
    alignment: int

    @property
    def float_format(self) -> str:
        return ("<" if self.order == "little" else ">") + self.code


def _fields(layout: Any) -> Iterator[_Field]:
    order: Literal["little", "big"] = "little"
    alignment = 1
    for sized, digits, plain in _OPTION.findall(to_string(layout).decode("latin-1")):
        code = sized or plain
        if code in "<>":
            order = "little" if code == "<" else "big"
        elif code == "!":
            alignment = max(1, int(digits or 8))
        elif code in _SIZES:
            size = int(digits or _SIZES[code])
            if code in "iI" and size > 32:
                raise ScriptError(f"integral size {size} is larger than limit of 32")
            yield _Field(code, size, order, 1 if code == "c" else max(1, min(size, alignment)))
        elif code != " ":
            raise ScriptError(f"bad argument #1 (invalid format option '{code}')")


def _pack(layout: Any, *values: Any) -> bytes:
    packed, remaining = bytearray(), iter(values)
    for field in _fields(layout):
        packed += bytes(-len(packed) % field.alignment)
        value = 0 if field.code == "x" else next(remaining, None)
        if field.code == "s":
            packed += to_string(value) + b"\0"
        elif field.code == "c":
            if len(to_string(value)) < field.size:
                raise ScriptError("bad argument (string too short)")
            packed += to_string(value)[: field.size or None]
        elif field.code in "fd":
            packed += struct.pack(field.float_format, to_number(value))
        else:
            packed += (int(to_number(value)) % 256**field.size).to_bytes(field.size, field.order)
    return bytes(packed)


def _unpack(layout: Any, packed: Any, start: Any = 1) -> tuple[Any, ...]:
    data, offset, values = to_string(packed), int(to_number(start)) - 1, list[Any]()
    if offset < 0:
        raise ScriptError("bad argument #3 to 'unpack' (offset must be 1 or greater)")
    for field in _fields(layout):
        offset += -offset % field.alignment
        size = field.size
        if field.code == "c" and not size:
            size = int(to_number(values.pop() if values else None))
        elif field.code == "s":
            size = data.find(b"\0", offset) + 1 - offset
        if size < (field.code == "s") or offset + size > len(data):
            raise ScriptError("bad argument #2 to 'unpack' (data string too short)")
        part, offset = data[offset : offset + size], offset + size
        if field.code in "cs":
            values.append(part if field.code == "c" else part[:-1])
        elif field.code in "fd":
            values += struct.unpack(field.float_format, part)
        elif field.code != "x":
            values.append(int.from_bytes(part, field.order, signed=field.code.islower()))
    return (*values, offset + 1)


def _size(layout: Any) -> int:
    size = 0
    for field in _fields(layout):
        if field.code in "cs" and not field.size:
            raise ScriptError("bad argument #1 to 'size' (options 'c0' - 's' have undefined sizes)")
        size += -size % field.alignment + field.size
    return size


FUNCTIONS: Final[dict[bytes, Callable[..., Any]]] = {
    b"pack": _pack,
    b"unpack": _unpack,
    b"size": _size,
}
