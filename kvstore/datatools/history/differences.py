"""Compares the states of keys at two marks of a continuous backup, in bounded memory."""

import sqlite3
from collections.abc import Generator
from typing import Final, NamedTuple

from kvstore.codec.record import Record, decode_record
from kvstore.datatools.archive.names import Increment
from kvstore.datatools.bulk.scratch import scratch_database
from kvstore.datatools.history.past import BrokenChain, Past, unexpired
from kvstore.datatools.history.selection import Selection

TTL_PRECISION_MS: Final = 1000
"""Expiry times this close count as equal, because an undo cannot set one exactly."""
_SCHEMA: Final = (
    "CREATE TABLE states (key BLOB PRIMARY KEY, after BLOB, before BLOB, found INTEGER)"
)
_ADD_AFTER: Final = "INSERT OR IGNORE INTO states VALUES (?, ?, NULL, 0)"
_SET_BEFORE: Final = "UPDATE states SET before = ?, found = 1 WHERE key = ? AND NOT found"


class Difference(NamedTuple):
    """A key with its records at two marks. None means absent."""

    key: bytes
    before: Record | None
    after: Record | None


def is_change(old: Record | None, new: Record | None) -> bool:
    """Returns whether the value differs, or a TTL was added, removed or shortened.

    A renewal is no change: taking it back would end the sessions and leases that are in use.
    """
    if old is None or new is None:
        return old is not new
    if old.value != new.value or bool(old.expiry_ms) != bool(new.expiry_ms):
        return True
    return new.expiry_ms < old.expiry_ms - TTL_PRECISION_MS


def has_expired(record: Record | None, clock_ms: float) -> bool:
    """Returns whether `record` has a TTL that has ended at `clock_ms` on its partition's clock."""
    return record is not None and 0 < record.expiry_ms <= clock_ms


def differences(
    past: Past, selection: Selection, before: Increment, after: Increment
) -> Generator[Difference]:
    """Yields the keys whose records differ between two marks, in order.

    Raises BrokenChain or DamagedFile, before the first key, if either state is unknown.
    """
    marks = past.mark_of(before), past.mark_of(after)
    with scratch_database(_SCHEMA) as database:
        try:
            _load_written_keys(past, selection, before.number, after.number, database)
        except BrokenChain:
            _load_all_keys(past, selection, before.number, after.number, database)
        query = "SELECT key, before, after FROM states WHERE before IS NOT after ORDER BY key"
        for key, *records in database.execute(query):
            old, new = (unexpired(key, *each) for each in zip(records, marks, strict=True))
            yield Difference(key, *(decode_record(each) if each else None for each in (old, new)))


def _load_written_keys(
    past: Past, selection: Selection, before: int, after: int, database: sqlite3.Connection
) -> None:
    """Loads the keys of the increments between two marks, and reads back only as far as needed."""
    unknown = 0
    for increment, rows, _mark in past.layers(selection, after, before):
        if increment and increment.number > before:
            unknown += database.executemany(_ADD_AFTER, rows).rowcount
            continue
        unknown -= database.executemany(_SET_BEFORE, [row[::-1] for row in rows]).rowcount
        if not unknown:
            break


def _load_all_keys(
    past: Past, selection: Selection, before: int, after: int, database: sqlite3.Connection
) -> None:
    """Loads both states from their own bases, which needs no increments between them."""
    database.execute("DELETE FROM states")
    for layer in past.layers(selection, after, after):
        database.executemany(_ADD_AFTER, layer.rows)
    for layer in past.layers(selection, before, before):
        database.executemany(_ADD_AFTER, [(key, None) for key, _record in layer.rows])
        database.executemany(_SET_BEFORE, [row[::-1] for row in layer.rows])
