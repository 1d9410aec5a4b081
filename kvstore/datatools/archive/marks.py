"""Converts between the marks of a cluster and their form in increment files."""

from contextlib import aclosing
from itertools import starmap
from operator import sub
from typing import BinaryIO

from kvstore.backup.increment_file import IncrementReader, IncrementWriter, KeyChange, StoredMark
from kvstore.client.admin.following.increments import Entry, Mark
from kvstore.client.admin.following.positions import Position, Witness
from kvstore.codec.record import encode_record


async def write_increment(file: BinaryIO, mark: Mark, time_ms: int, follows: str) -> StoredMark:
    """Writes the increment of `mark` to `file`, and returns the mark as it is stored."""
    partitions = range(len(mark.revisions))
    stored = StoredMark(
        mark.position.cluster_id,
        mark.position.recovery_index,
        tuple(mark.revisions[each] for each in partitions),
        tuple(mark.clocks_ms[each] for each in partitions),
        time_ms,
        follows,
    )
    writer = IncrementWriter(file, stored)
    async with aclosing(mark.changes()) as batches:
        async for entries in batches:
            writer.add(_change_of(entry, stored) for entry in entries)
    position = mark.position
    writer.finish([(each.key, each.revision) for each in position.witnesses], position.watermarks)
    return stored


def position_after(reader: IncrementReader) -> Position:
    """Returns the position from which the next increment starts. `reader` has read its file."""
    mark, witnesses = reader.mark, tuple(starmap(Witness, reader.witnesses))
    revisions = dict(enumerate(mark.revisions))
    return Position(mark.cluster_id, mark.recovery, revisions, witnesses, reader.watermarks)


def time_between(start: StoredMark, end: StoredMark) -> int:
    """Returns the milliseconds that have passed, according to the partitions' clocks."""
    return (
        max(0, *map(sub, end.clocks_ms, start.clocks_ms)) if start.recovery == end.recovery else 0
    )


def _change_of(entry: Entry, mark: StoredMark) -> KeyChange:
    key, partition, record = entry
    if record is None:
        return key, None
    expiry_ms = record.expiry_ms and record.expiry_ms + mark.clocks_ms[partition]
    revisions = record.create_revision, record.mod_revision
    return key, encode_record(record.value, record.version, *revisions, expiry_ms)
