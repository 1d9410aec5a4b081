"""The encoding of a snapshot that a leader streams to a follower.

The stream has one record for each engine key under the replica's prefix, in key order and with the
prefix removed. It may be split into chunks at any byte.

```
record    u32 key length | u32 value length | key | value                              little-endian
```
"""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final

from kvstore.codec.byteslist import CodecError

RECORD_BYTES_MAX: Final = 64 << 20
_LENGTHS: Final = Struct("<II")


def encode_records(cut: int, keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    """Encodes the parallel `keys` and `values`, dropping the first `cut` bytes of each key."""
    pack = _LENGTHS.pack
    parts: list[bytes] = []
    for key, value in zip(keys, values, strict=True):
        parts += (pack(len(key) - cut, len(value)), key[cut:], value)
    return b"".join(parts)


def whole_records(buffer: bytearray) -> tuple[list[bytes], list[bytes], int]:
    """Returns the keys, values and end offset of the complete records at the start of `buffer`.

    Raises CodecError if the first record exceeds RECORD_BYTES_MAX.
    """
    keys: list[bytes] = []
    values: list[bytes] = []
    size = len(buffer)
    if size < _LENGTHS.size or _end_of_first(buffer) > size:
        # Return early, or every chunk of a large value would copy all earlier chunks.
        return keys, values, 0
    data, start, unpack = bytes(buffer), 0, _LENGTHS.unpack_from
    while size - start >= _LENGTHS.size:
        key_length, value_length = unpack(data, start)
        key_at = start + _LENGTHS.size
        value_at = key_at + key_length
        end = value_at + value_length
        if end > size:
            break
        keys.append(data[key_at:value_at])
        values.append(data[value_at:end])
        start = end
    return keys, values, start


def _end_of_first(buffer: bytearray) -> int:
    lengths: tuple[int, int] = _LENGTHS.unpack_from(buffer)
    key_length, value_length = lengths
    if key_length + value_length > RECORD_BYTES_MAX:
        raise CodecError(f"a record of {key_length} and {value_length} bytes is none")
    return _LENGTHS.size + key_length + value_length
