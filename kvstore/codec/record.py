"""Records: the bytes stored under a key, which reads return unchanged.

```
u8 format = 1 | u64 version | u64 create revision | u64 mod revision | u64 expiry ms | value
```

Nodes respond to reads with the stored bytes, and the client decodes them. `expiry` is on the
partition's clock (server/storage/state/expiry.py), and is 0 if the key has no TTL.
"""

from dataclasses import dataclass
from struct import Struct
from typing import Final

from kvstore.codec.byteslist import CodecError

RECORD_FORMAT: Final = 1
HEADER: Final = Struct("<BQQQQ")
HEADER_BYTES: Final = HEADER.size


@dataclass(frozen=True, slots=True)
class Record:
    """A value with its metadata. Revisions count the writes of one partition."""

    value: bytes
    version: int
    """The number of writes to the key since it was created, starting at 1."""
    create_revision: int
    mod_revision: int
    expiry_ms: int = 0
    """The expiry time on the partition's clock, or 0 if the key has no TTL."""


def encode_record(
    value: bytes, version: int, create_revision: int, mod_revision: int, expiry_ms: int = 0
) -> bytes:
    """Encodes a value and its metadata as a record."""
    return HEADER.pack(RECORD_FORMAT, version, create_revision, mod_revision, expiry_ms) + value


def decode_record(data: bytes) -> Record:
    """Decodes a record. Raises CodecError."""
    if len(data) < HEADER_BYTES or data[0] != RECORD_FORMAT:
        raise CodecError(f"{len(data)} bytes are not a record of format {RECORD_FORMAT}")
    _format, version, create_revision, mod_revision, expiry_ms = HEADER.unpack_from(data)
    return Record(data[HEADER_BYTES:], version, create_revision, mod_revision, expiry_ms)


def version_and_create_revision(data: bytes) -> tuple[int, int]:
    """Returns only the version and the create revision of an encoded record."""
    if len(data) < HEADER_BYTES or data[0] != RECORD_FORMAT:
        raise CodecError(f"{len(data)} bytes are not a record of format {RECORD_FORMAT}")
    _format, version, create_revision, _mod_revision, _expiry_ms = HEADER.unpack_from(data)
    return version, create_revision


def record_expiry_ms(data: bytes) -> int:
    """Returns only the expiry time of an encoded record, or 0 if it has no TTL."""
    if len(data) < HEADER_BYTES or data[0] != RECORD_FORMAT:
        raise CodecError(f"{len(data)} bytes are not a record of format {RECORD_FORMAT}")
    return int(HEADER.unpack_from(data)[4])


def is_expired(data: bytes, clock_ms: int) -> bool:
    """Returns whether the encoded record has expired at `clock_ms`."""
    return 0 < record_expiry_ms(data) <= clock_ms


def with_time_left(data: bytes, clock_ms: int) -> bytes:
    """Returns the encoded record with its expiry time replaced by the TTL remaining at `clock_ms`,
    at least 1 ms. A record without a TTL is returned unchanged."""
    expiry_ms = record_expiry_ms(data)
    if not expiry_ms:
        return data
    record = decode_record(data)
    left_ms = max(1, expiry_ms - clock_ms)
    return encode_record(
        record.value, record.version, record.create_revision, record.mod_revision, left_ms
    )


def record_value(data: bytes) -> bytes:
    """Returns only the value of an encoded record, which is all that most gets need."""
    if len(data) < HEADER_BYTES or data[0] != RECORD_FORMAT:
        raise CodecError(f"{len(data)} bytes are not a record of format {RECORD_FORMAT}")
    return data[HEADER_BYTES:]
