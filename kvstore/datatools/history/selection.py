"""Reads the records of a few keys, or of a prefix, from the files of a continuous backup.

The checksums of all frames are verified, but only frames that contain the wanted bytes are decoded.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from os.path import commonprefix

from kvstore.backup.increment_file import IncrementReader, KeyChange
from kvstore.backup.reader import BackupReader
from kvstore.codec.record import decode_record, encode_record, record_expiry_ms
from kvstore.codec.routing import partition_for


@dataclass(frozen=True, slots=True)
class Selection:
    """The keys with `prefix` or, if `keys` are given, only those."""

    prefix: bytes
    keys: frozenset[bytes] = frozenset()

    @classmethod
    def of_keys(cls, keys: Iterable[bytes]) -> Selection:
        """Selects exactly `keys`, of which there must be at least one."""
        wanted = frozenset(keys)
        return cls(commonprefix(list(wanted)) or b"", wanted)  # noqa: RUF071 - not paths

    def in_increment(self, reader: IncrementReader) -> Iterator[list[KeyChange]]:
        """Yields the selected rows of an increment, in batches."""
        return map(self._filter, reader.chunks(self.prefix))

    def in_base(self, reader: BackupReader) -> Iterator[list[KeyChange]]:
        """Yields the selected rows of a base, in batches that may be empty. As in an increment,
        a record's expiry is a time on its partition's clock."""
        clocks_ms = reader.clocks_ms or ()
        for chunk in reader.chunks_containing(self.prefix):
            rows = self._filter(chunk)
            clock_ms = clocks_ms[partition_for(rows[0][0], len(clocks_ms))] if rows else 0
            yield [(key, record and _with_expiry(record, clock_ms)) for key, record in rows]

    def _filter(self, rows: Iterable[KeyChange]) -> list[KeyChange]:
        if self.keys:
            return [row for row in rows if row[0] in self.keys]
        return [row for row in rows if row[0].startswith(self.prefix)]


def _with_expiry(record: bytes, clock_ms: int) -> bytes:
    """Turns the TTL that `record` had left at `clock_ms` into its expiry time."""
    if not record_expiry_ms(record):
        return record
    found = decode_record(record)
    revisions = found.create_revision, found.mod_revision
    return encode_record(found.value, found.version, *revisions, found.expiry_ms + clock_ms)
