"""The entries of an import's journal, as they are stored.

Each imported key has an entry under `PREFIX imports/DATABASE/keys/` and the hash of its name: a
MessagePack array of the format's version and the fields of `Entry`.
"""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgpack
from xxhash import xxh3_64_intdigest, xxh3_128_hexdigest

from kvstore import Record
from kvstore.datatools.from_redis.elements import without_cached_count

_VERSION: Final = 2


class Entry(NamedTuple):
    """What an import has last written to a key."""

    name: bytes
    checksums: Sequence[int]
    """Of the stored value. A collection's root has the checksums of its pages. Empty if the import
    has only listed the key."""
    version: int
    """The key's version after the write, or 0 if the import found the key and did not write it."""
    address: str
    run_id: str
    replication_id: str | None
    """None if the entry comes from an old journal (old_journal.py)."""
    listed_for: str | None = None
    """The run id of a server that lacks the key, once an import has said so. If that is `run_id`,
    the server has deleted the key with most others, and only --overwrite follows that."""

    def encode(self) -> bytes:
        """Returns the stored form."""
        return bytes(msgpack.packb((_VERSION, *self)))

    def describes(self, record: Record) -> bool:
        """Returns whether `record` has the imported value, and shows no later write."""
        # A restore resets the version, and so does a delete. The value and the TTL then decide.
        sums = map(xxh3_64_intdigest, (without_cached_count(record.value), record.value))
        return record.version <= self.version and any(each in self.checksums for each in sums)


def entry_key(prefix: bytes, name: bytes) -> bytes:
    """Returns the key of the entry for the Redis key `name`, among the entries under `prefix`."""
    return prefix + xxh3_128_hexdigest(name).encode()


def decode_entry(value: bytes) -> Entry | None:
    """Returns the entry that `value` encodes, or None if it has another format."""
    fields = fields_of(value, _VERSION)
    return Entry(*fields) if len(fields) == len(Entry._fields) else None


def fields_of(value: bytes, version: int) -> Sequence[Any]:
    """Returns the fields after the version, or none if `value` has another format."""
    try:
        found, *fields = msgpack.unpackb(value)
    except ValueError, TypeError:
        return ()
    return fields if found == version else ()
