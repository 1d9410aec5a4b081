"""The Lua library `cmsgpack`, implemented with the msgpack package."""

import struct
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgpack

from kvstore.gateways.redis.scripting.worker.values import (
    ScriptError,
    is_index,
    to_number,
    to_string,
    type_name,
)

_DEPTH_MAX: Final = 16
"""Tables that are nested more deeply become nil."""
_PACKER: Final = msgpack.Packer(unicode_errors="surrogateescape")
_SINGLE_PACKER: Final = msgpack.Packer(use_single_float=True)


def _fits_float32(value: float) -> bool:
    try:
        return bool(struct.unpack("f", struct.pack("f", value))[0] == value)
    except OverflowError:
        return False


def _pack_value(value: Any, depth: int) -> Iterator[bytes]:
    kind = type_name(value)
    if kind == "string":
        yield _PACKER.pack(value.decode(errors="surrogateescape"))
    elif isinstance(value, float) and _fits_float32(value):
        yield _SINGLE_PACKER.pack(value)
    elif kind != "table" or depth == _DEPTH_MAX:
        yield _PACKER.pack(value if kind in ("number", "boolean") else None)
    else:
        items = list(value.items())
        if all(is_index(key) and key <= len(items) for key, _ in items):
            yield _PACKER.pack_array_header(len(items))
            members = [each for _, each in sorted(items)]
        else:
            yield _PACKER.pack_map_header(len(items))
            members = [each for item in items for each in item]
        for member in members:
            yield from _pack_value(member, depth + 1)


def _pack(*values: Any) -> bytes:
    if not values:
        raise ScriptError("bad argument #0 to 'pack' (MessagePack pack needs input.)")
    return b"".join(part for value in values for part in _pack_value(value, 0))


def _refuse_extension(_code: int, _data: bytes) -> None:
    raise ValueError


def _unpack_limit(packed: Any, limit: Any, offset: Any = 0) -> tuple[Any, ...]:
    """Unpacks at most `limit` values from `offset` on.

    Returns the offset of the remaining data, or -1 if there is none, followed by the values.
    """
    data, count, start = to_string(packed), int(to_number(limit)), int(to_number(offset))
    if start < 0 or count < 0:
        raise ScriptError(f"Invalid request to unpack with offset of {start} and limit of {count}.")
    if start > len(data):
        raise ScriptError(f"Start offset {start} greater than input length {len(data)}.")
    unpacker = msgpack.Unpacker(
        raw=True,
        strict_map_key=False,
        ext_hook=_refuse_extension,
        timestamp=1,  # as a number: no Python object may reach the script
    )
    unpacker.feed(data[start:])
    values, end = list[Any](), start
    try:
        while len(values) < count and end < len(data):
            values.append(unpacker.unpack())
            end = start + unpacker.tell()
    except msgpack.OutOfData:
        raise ScriptError("Missing bytes in input.") from None
    except ValueError, TypeError:
        raise ScriptError("Bad data format in input.") from None
    return (-1 if end == len(data) else end, *values)


FUNCTIONS: Final[dict[bytes, Callable[..., Any]]] = {
    b"pack": _pack,
    b"unpack": lambda packed, *_: _unpack_limit(packed, len(to_string(packed)))[1:],
    b"unpack_one": lambda packed, offset=0: _unpack_limit(packed, 1, offset),
    b"unpack_limit": _unpack_limit,
}
