"""The encoding of a snapshot that a leader streams to a follower.

The stream has one record for each engine key under the replica's prefix, in key order and with
the prefix removed. It may be split into chunks at any byte.

```
record    u32 key length | u32 value length | key | value                        little-endian
```

A stream leaves out the records that the receiver still has from an earlier stream.
Its first chunk is empty. The receiver responds with an *inventory*: the hashes of its first
records, and the last key of the range that they cover. The sender compares that range with its
own state. It sends the records that the inventory lacks. Then it sends a *range end*, which
lists the inventory's hashes that match none of the sender's records. The receiver deletes the
records with those hashes, unless they were just replaced, and responds with the inventory of
the next range. An empty inventory means that the receiver has no more records.

```
inventory  u32 key length | last key | 8 bytes of hash for each record
range end  a record with an empty key, and as its value 8 bytes of hash for each obsolete record
hash       XXH3 of the value, seeded with XXH3 of the key, seeded with the number of the stream
```

The checksum of the whole stream also covers each inventory, at the position in the stream where
that inventory was requested.
"""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from kvstore.codec.byteslist import CodecError

RECORD_BYTES_MAX: Final = 64 << 20
INVENTORY_KEYS_MAX: Final = 1024
RANGE_END_KEY: Final = b""
"""The key that marks a range end. No real record has it, as every key starts with its section."""
_LENGTHS: Final = Struct("<II")
_KEY_LENGTH: Final = Struct("<I")
_HASH_BYTES: Final = 8


def encode_records(prefix_length: int, keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    """Encodes the parallel `keys` and `values` as snapshot records, dropping the first
    `prefix_length` bytes of each key."""
    pack = _LENGTHS.pack
    parts: list[bytes] = []
    for key, value in zip(keys, values, strict=True):
        parts += (pack(len(key) - prefix_length, len(value)), key[prefix_length:], value)
    return b"".join(parts)


def decode_complete_records(buffer: bytearray) -> tuple[list[bytes], list[bytes], int]:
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


def record_hashes(
    prefix_length: int, keys: Sequence[bytes], values: Sequence[bytes], stream: int
) -> list[bytes]:
    """Returns a hash of each key and value, by which a resumed snapshot transfer finds the records
    that the receiver already has.

    Ignores the first `prefix_length` bytes of each key. `stream` is the transfer's id, and seeds
    the hashes.
    """
    return [
        xxh3_64_digest(value, xxh3_64_intdigest(key[prefix_length:], stream))
        for key, value in zip(keys, values, strict=True)
    ]


def encode_inventory(last_key: bytes, hashes: Sequence[bytes]) -> bytes:
    """Encodes the hashes of the records that a receiver has in the range up to `last_key`."""
    return _KEY_LENGTH.pack(len(last_key)) + last_key + b"".join(hashes)


def decode_inventory(data: bytes) -> tuple[bytes, list[bytes]]:
    """Decodes a receiver's list of the snapshot records that it already has in one key range.

    Returns the last key of that range, and a hash of each record's key and value. Raises CodecError
    if `data` is malformed.
    """
    key_end = _KEY_LENGTH.size + int.from_bytes(data[: _KEY_LENGTH.size], "little")
    if key_end > len(data):
        raise CodecError("an inventory ends within its last key")
    return data[_KEY_LENGTH.size : key_end], split_hashes(data[key_end:])


def encode_range_end(obsolete: Sequence[bytes]) -> bytes:
    """Encodes the marker that ends a key range in a resumed snapshot transfer. `obsolete` has
    the hashes of the records in that range that the receiver must delete."""
    return encode_records(0, [RANGE_END_KEY], [b"".join(obsolete)])


def split_hashes(data: bytes) -> list[bytes]:
    """Splits concatenated record hashes. Raises CodecError if the last one is incomplete."""
    if len(data) % _HASH_BYTES:
        raise CodecError(f"{len(data)} bytes are not a list of record hashes")
    return [data[at : at + _HASH_BYTES] for at in range(0, len(data), _HASH_BYTES)]


def _end_of_first(buffer: bytearray) -> int:
    lengths: tuple[int, int] = _LENGTHS.unpack_from(buffer)
    key_length, value_length = lengths
    if key_length + value_length > RECORD_BYTES_MAX:
        raise CodecError(f"a record of {key_length} and {value_length} bytes is too large")
    return _LENGTHS.size + key_length + value_length
