"""The encoding of a partition's data in a backup: chunks of rows, on the wire and in the file.

```
rows   list of keys | list of records                                    byteslist.py, record.py
```

Rows are sorted by key, within and across chunks. The bytes that a node sends are written to the
file unchanged.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import xxhash

from kvstore.cluster.ids import Index, PartitionId, Term
from kvstore.codec.byteslist import CodecError, decode_list, encode_list
from kvstore.codec.limits import KEY_BYTES_MAX, VALUE_BYTES_MAX_CEILING
from kvstore.codec.record import HEADER_BYTES, RECORD_FORMAT
from kvstore.codec.routing import partition_for

CHUNK_BYTES: Final = 256 << 10
"""The target size of a chunk's keys and records. A single larger row gets its own chunk."""
ROWS_BYTES_MAX: Final = VALUE_BYTES_MAX_CEILING + KEY_BYTES_MAX + HEADER_BYTES + 1024
"""The maximum size of a chunk: the largest possible row, plus framing."""


@dataclass(frozen=True, slots=True)
class SectionStart:
    """The header of one partition's data in a backup: the log index and revision at which the
    data was read."""

    partition: PartitionId
    applied_index: Index
    term: Term
    """The term of the entry at `applied_index`, or 0 if unknown."""
    revision: int
    """The revision of the last write included in the data."""


@dataclass(frozen=True, slots=True)
class SectionEnd:
    """The trailer of one partition's data in a backup: its record count and checksum."""

    partition: PartitionId
    records: int
    rows_hash: int
    """The 64-bit XXH3 of the rows of all chunks."""


def encode_rows(keys: Sequence[bytes], records: Sequence[bytes]) -> bytes:
    """Encodes one chunk from the parallel lists `keys` and `records`."""
    return encode_list(keys) + encode_list(records)


def decode_rows(data: bytes) -> tuple[list[bytes], list[bytes]]:
    """Returns the keys and records of a chunk, as parallel lists. Raises CodecError if the chunk is
    malformed or its keys are not strictly ascending."""
    keys, position = decode_list(data)
    records, position = decode_list(data, position)
    if position != len(data) or len(keys) != len(records):
        raise CodecError("a chunk's lists differ in length or are followed by more bytes")
    before = b""
    for key in keys:
        if key <= before:
            raise CodecError(f"key {key!r} is out of order after {before!r}")
        before = key
    for record in records:
        if len(record) < HEADER_BYTES or record[0] != RECORD_FORMAT:
            raise CodecError(f"{len(record)} bytes are not a record of format {RECORD_FORMAT}")
    return keys, records


class SectionVerifier:
    """Verifies the backup chunks of one partition as they arrive, and computes the record count
    and checksum for its trailer."""

    __slots__ = ("_digest", "_last_key", "_partition", "_partitions", "records")

    def __init__(self, partition: PartitionId, partitions: int) -> None:
        """Starts verifying the chunks of `partition`, in a cluster of `partitions` partitions."""
        self._partition = partition
        self._partitions = partitions
        self._last_key = b""
        self._digest = xxhash.xxh3_64()
        self.records = 0

    def add(self, rows: bytes) -> tuple[list[bytes], list[bytes]]:
        """Verifies the next chunk and returns its keys and records. Raises CodecError."""
        keys, records = decode_rows(rows)
        if keys and keys[0] <= self._last_key:
            raise CodecError(f"key {keys[0]!r} is out of order after {self._last_key!r}")
        for key in keys:
            if partition_for(key, self._partitions) != self._partition:
                raise CodecError(f"key {key!r} does not belong to partition {self._partition}")
        if keys:
            self._last_key = keys[-1]
        self._digest.update(rows)
        self.records += len(keys)
        return keys, records

    def end(self) -> SectionEnd:
        """Returns the record count and checksum of all chunks added so far."""
        return SectionEnd(self._partition, self.records, self._digest.intdigest())
