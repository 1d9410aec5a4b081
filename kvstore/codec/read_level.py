"""Requests and results of session and stale reads (SectionKind in proto/kvstore/v1/kv.proto).

```
session   u64 minimum applied index | list of keys        result: list of records
stale     u64 maximum age, ms       | list of keys        result: u64 age, ms | list of records
```

Any replica may serve these reads. Scans use the same layout, with a scan in place of the keys and a
page in place of the records (scan.py).
"""

from collections.abc import Sequence
from struct import Struct, error
from typing import Final

from kvstore.codec.byteslist import CodecError, decode_list, encode_list
from kvstore.codec.limits import SECTION_OPERATIONS_MAX

_U64: Final = Struct("<Q")
U64_MAX: Final = (1 << 64) - 1


def encode_level_read(bound: int, keys: Sequence[bytes]) -> bytes:
    """Encodes a session or stale read of `keys`. `bound` is the minimum applied index for a
    session read, or the maximum age in milliseconds for a stale read."""
    return _U64.pack(bound) + encode_list(keys)


def decode_level_read(body: bytes) -> tuple[int, list[bytes]]:
    """Decodes a session or stale read. Returns its bound (minimum applied index, or maximum age
    in milliseconds) and its keys, at least one. Raises CodecError."""
    keys, end = decode_list(body, _U64.size, SECTION_OPERATIONS_MAX)
    if end != len(body) or not keys:
        raise CodecError("a read is a bound and a list of one key or more, and nothing else")
    return _U64.unpack_from(body)[0], keys


def split_bound(body: bytes) -> tuple[int, bytes]:
    """Splits `body` into its leading number (minimum index or age) and the rest. Raises
    CodecError."""
    try:
        return _U64.unpack_from(body)[0], body[_U64.size :]
    except error as problem:
        raise CodecError(f"{len(body)} bytes do not begin with a bound or an age") from problem


def with_bound(bound: int, encoded: bytes) -> bytes:
    """Prefixes `encoded` with `bound`, a 64-bit number that says how fresh the data is.

    For a scan request, the number is the minimum log index or the maximum age allowed. For
    the result of a stale read, it is the actual age.
    """
    return _U64.pack(bound) + encoded
