"""The encoding of a list of byte strings: the building block of commands, reads and results.

```
u32 n | n × u32 length (0xFFFFFFFF: absent) | the strings, one after another        little-endian
```
"""

from collections.abc import Sequence
from functools import lru_cache
from io import BytesIO
from struct import Struct, error
from typing import Final, cast

import google_crc32c

ABSENT: Final = 0xFFFFFFFF
_U32: Final = Struct("<I")
_ONE: Final = Struct("<II")
_EMPTY: Final = _U32.pack(0)
_SINGLE: Final = _U32.pack(1)
"""Most lists in requests have one string or none."""


class CodecError(ValueError):
    """Encoded data is malformed."""


def checksum(data: bytes) -> int:
    """Returns the CRC32C of `data`."""
    return int(google_crc32c.value(data))


@lru_cache(maxsize=4096)
def u32s(count: int) -> Struct:
    """Returns the Struct for `count` unsigned 32-bit integers."""
    return Struct(f"<{count}I")


@lru_cache(maxsize=4096)
def u64s(count: int) -> Struct:
    """Returns the Struct for `count` unsigned 64-bit integers."""
    return Struct(f"<{count}Q")


def encode_list(strings: Sequence[bytes]) -> bytes:
    """Encodes a list of byte strings."""
    count = len(strings)
    if count == 0:
        return _EMPTY
    if count == 1:
        return _ONE.pack(1, len(strings[0])) + strings[0]
    return b"".join((u32s(count + 1).pack(count, *map(len, strings)), *strings))


def encode_optional_list(strings: Sequence[bytes | None]) -> bytes:
    """Encodes a list that may contain None, which is distinct from an empty string."""
    count = len(strings)
    if None not in strings:
        return encode_list(cast("Sequence[bytes]", strings))
    lengths = [ABSENT if string is None else len(string) for string in strings]
    present = [string for string in strings if string is not None]
    return b"".join((_U32.pack(count), u32s(count).pack(*lengths), *present))


def decode_list(data: bytes, offset: int = 0, count_max: int = ABSENT) -> tuple[list[bytes], int]:
    """Decodes the list at `offset`, which must have no absent strings. Returns the strings and the
    end offset. Raises CodecError before reading any string if there are more than `count_max`."""
    head, position = data[offset : offset + 4], offset + 8
    if head == _EMPTY:
        return [], offset + 4
    if head == _SINGLE and count_max and position <= len(data):
        end: int = position + _U32.unpack_from(data, offset + 4)[0]
        if end <= len(data):
            return [data[position:end]], end
    lengths, position = _lengths(data, offset, count_max)
    end = position + sum(lengths)
    _check_end(data, end)
    stream = BytesIO(data)  # shares the bytes
    stream.seek(position)
    return list(map(stream.read, lengths)), end


def decode_optional_list(
    data: bytes, offset: int = 0, count_max: int = ABSENT
) -> tuple[list[bytes | None], int]:
    """Decodes the list at `offset`, with None for absent strings. Returns the strings and the end
    offset. Raises CodecError before reading any string if there are more than `count_max`."""
    lengths, position = _lengths(data, offset, count_max)
    strings: list[bytes | None] = []
    for length in lengths:
        if length == ABSENT:
            strings.append(None)
            continue
        end = position + length
        strings.append(data[position:end])
        position = end
    _check_end(data, position)
    return strings, position


def string_at(data: bytes, offset: int, index: int) -> tuple[bytes, int]:
    """Returns string number `index` of the encoded list at `offset`, and the list's end offset.
    The list must have no absent strings."""
    lengths, start = _lengths(data, offset)
    begin = start + sum(lengths[:index])
    return data[begin : begin + lengths[index]], start + sum(lengths)


def length_at(data: bytes, offset: int, index: int) -> int:
    """Returns the length of string number `index` of the encoded list at `offset`, or ABSENT."""
    return int(_U32.unpack_from(data, offset + 4 + 4 * index)[0])


def _lengths(data: bytes, offset: int, count_max: int = ABSENT) -> tuple[tuple[int, ...], int]:
    try:
        (count,) = _U32.unpack_from(data, offset)
        if count > (len(data) - offset) // 4:
            raise CodecError(f"a list of {count} strings does not fit in {len(data)} bytes")
        if count > count_max:
            raise CodecError(f"a list has {count} entries; the limit is {count_max}")
        return u32s(count).unpack_from(data, offset + 4), offset + 4 + 4 * count
    except error as problem:
        raise CodecError(f"a list at byte {offset} of {len(data)} is cut short") from problem


def _check_end(data: bytes, end: int) -> None:
    if end > len(data):
        raise CodecError(f"a list ends at byte {end} of {len(data)}")


def encode_positions(positions: Sequence[int]) -> bytes:
    """Encodes `positions` as consecutive unsigned 32-bit integers, without a count."""
    return u32s(len(positions)).pack(*positions)


def decode_positions(data: bytes) -> tuple[int, ...]:
    """Decodes consecutive unsigned 32-bit integers. Raises CodecError."""
    if len(data) % _U32.size:
        raise CodecError(f"{len(data)} bytes are not a list of 32-bit numbers")
    return u32s(len(data) // _U32.size).unpack(data)
