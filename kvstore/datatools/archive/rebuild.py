"""Writes the state at one mark of an archive as an ordinary backup file.

All files are read and verified before a restore writes its first key.

The file costs temporary disk space, but each key is written once, and `--resume`, `--verify` and
`--replace` need no second implementation.
"""

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import groupby, takewhile
from pathlib import Path
from typing import BinaryIO, Final

from kvstore.backup.increment_file import KeyChange, StoredMark
from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupEncoder
from kvstore.cluster.ids import Index, PartitionId, Term
from kvstore.codec.backup import CHUNK_BYTES, SectionStart, SectionVerifier, encode_rows
from kvstore.codec.record import record_expiry_ms, with_time_left
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.names import Increment
from kvstore.datatools.archive.reading import (
    DamagedFile,
    open_file,
    prefetched,
    read_increment,
    read_mark,
    require_successor,
)
from kvstore.datatools.archive.timeline import Choice, Timeline
from kvstore.datatools.archive.users import FoundUsers, find_users
from kvstore.datatools.bulk.scratch import scratch_database
from kvstore.errors import CorruptionError

_SCHEMA: Final = (
    "CREATE TABLE changes (part INTEGER, key BLOB, record BLOB, PRIMARY KEY (part, key))"
)
_LENGTHS_BYTES: Final = 8

_Row = tuple[int, bytes, bytes | None]
"""A partition, a key, and the key's record or None."""


def rebuild(
    timeline: Timeline,
    at_ms: int | None,
    path: Path,
    advance: Callable[[int], None] = lambda _records: None,
) -> tuple[StoredMark, int, FoundUsers]:
    """Writes the state at the last mark up to `at_ms`, or at the newest one, to `path`.

    Returns that mark, the time from which the TTLs count, and the users. Damaged files go to
    `timeline.problems`, and older ones stand in if they can.
    Raises ConfigurationError if that state cannot be restored.
    """
    done = 0

    def count(records: int) -> None:
        nonlocal done
        done += records
        advance(done)

    while True:
        choice = timeline.choose(at_ms)
        try:
            with scratch_database(_SCHEMA) as changes, path.open("wb") as file:
                last, mark = _load_increments(timeline, choice, changes, count)
                aged = advance_clocks(timeline, last.number, mark, choice.until_ms)
                with open_file(timeline.store, choice.base) as stored:
                    name = timeline.store.describe(choice.base.name)
                    base, output = read_base(stored, name, mark), BackupEncoder(file, path)
                    users = find_users(timeline, choice.base, base, last, at_ms)
                    header = replace(
                        base.header,
                        taken_ms=mark.time_ms,
                        has_clocks=False,
                        has_users=users.access is not None,
                    )
                    output.write_header(header, users.access)
                    _merge(base, name, changes, aged, output, count)
                return mark, choice.until_ms, users
        except DamagedFile as problem:
            if problem.name in timeline.problems:
                raise
            timeline.report(problem.name, str(problem))


def _load_increments(
    timeline: Timeline, choice: Choice, changes: sqlite3.Connection, count: Callable[[int], None]
) -> tuple[Increment, StoredMark]:
    """Stores the last change of each key in `changes`. Returns the last increment and its mark."""
    store, base = timeline.store, choice.base
    wanted = takewhile(
        lambda each: each.time_ms <= choice.until_ms and not each.begins_chain,
        timeline.increments(base.first),
    )
    mark: StoredMark | None = None
    for number, (increment, data) in enumerate(prefetched(store, wanted), base.first):
        with open_file(store, increment, data) as file:
            reader = read_increment(store, increment, file)
            if increment.number != number:
                raise CorruptionError(f"{store.describe(increment.name)} follows a missing file")
            if mark is not None:
                require_successor(store, increment, reader.mark, mark)
            mark, partitions = reader.mark, len(reader.mark.revisions)
            for chunk in reader.chunks():
                rows = [(partition_for(key, partitions), key, record) for key, record in chunk]
                changes.executemany("REPLACE INTO changes VALUES (?, ?, ?)", rows)
                count(len(rows))
    if mark is None or mark.time_ms < base.time_ms:
        raise DamagedFile(f"the increments of {store.describe(base.name)} are missing", base.name)
    return increment, mark


def advance_clocks(timeline: Timeline, number: int, mark: StoredMark, until_ms: int) -> StoredMark:
    """Returns `mark`, whose number is `number`, with the partitions' clocks at `until_ms`.

    TTLs run while no key changes. The clocks of the next mark are the limit, because a partition's
    clock stands still without a leader, and the wall clock may have jumped.
    """
    clocks_ms = [each + until_ms - mark.time_ms for each in mark.clocks_ms]
    following = next(timeline.increments(number + 1), None)
    later = following and read_mark(timeline.store, following)
    if later and later.follows == mark.fingerprint:
        clocks_ms = list(map(min, clocks_ms, later.clocks_ms))
    return replace(mark, clocks_ms=tuple(map(max, clocks_ms, mark.clocks_ms)))


def _merge(
    base: BackupReader,
    name: str,
    changes: sqlite3.Connection,
    mark: StoredMark,
    output: BackupEncoder,
    count: Callable[[int], None],
) -> None:
    """Writes the keys of `base` to `output`, with `changes` applied, and the TTLs of `mark`."""
    changed = changes.execute("SELECT part, key, record FROM changes ORDER BY part, key")
    merged = _overlay(_base_rows(base, mark), (_at_mark(row, mark) for row in changed))
    sections = groupby(merged, lambda row: row[0])
    present, rows = next(sections, (None, iter(())))
    for partition, revision in enumerate(mark.revisions):
        start = SectionStart(PartitionId(partition), Index(0), Term(0), revision)
        _write_section(output, start, mark, rows if partition == present else (), count)
        if partition == present:
            present, rows = next(sections, (None, iter(())))
    if any(
        each.start.revision > mark.revisions[each.start.partition] for each in base.footer.sections
    ):
        raise CorruptionError(f"{name} is newer than its increments")
    output.finish()


def read_base(file: BinaryIO, path: str, mark: StoredMark) -> BackupReader:
    """Returns a reader of `file`. Raises CorruptionError unless it is a base for `mark`."""
    base = BackupReader(file, path)
    if base.header.cluster_id != mark.cluster_id or not base.header.has_clocks:
        raise CorruptionError(f"{path} is not a base of these increments")
    return base


def _base_rows(base: BackupReader, mark: StoredMark) -> Iterator[_Row]:
    """Yields the rows of `base`. Their TTLs count from the base's clocks, and are converted."""
    clocks_ms = base.clocks_ms or ()
    for chunk in filter(None, base.chunks()):
        partition = partition_for(chunk[0][0], len(clocks_ms))
        elapsed_ms = mark.clocks_ms[partition] - clocks_ms[partition]
        for key, record in chunk:
            yield partition, key, _with_ttl(record, elapsed_ms)


def _at_mark(row: _Row, mark: StoredMark) -> _Row:
    partition, key, record = row
    return partition, key, record and _with_ttl(record, mark.clocks_ms[partition])


def _with_ttl(record: bytes, clock_ms: int) -> bytes | None:
    """Returns `record` with the TTL that remains at `clock_ms`, or None if it has expired."""
    return None if 0 < record_expiry_ms(record) <= clock_ms else with_time_left(record, clock_ms)


def _overlay(rows: Iterator[_Row], changes: Iterator[_Row]) -> Iterator[_Row]:
    """Merges two ascending streams. If both have a key, `changes` wins."""
    change = next(changes, None)
    for row in rows:
        while change is not None and change[:2] < row[:2]:
            yield change
            change = next(changes, None)
        if change is None or change[:2] != row[:2]:
            yield row
    if change is not None:
        yield change
        yield from changes


def _write_section(
    output: BackupEncoder,
    start: SectionStart,
    mark: StoredMark,
    rows: Iterable[_Row],
    count: Callable[[int], None],
) -> None:
    tally = SectionVerifier(start.partition, len(mark.revisions))
    output.begin_section(start)
    for keys, records in _chunks((key, record) for _partition, key, record in rows):
        encoded = encode_rows(keys, records)
        tally.add(encoded)
        output.write_rows(encoded)
        count(len(keys))
    output.end_section(tally.end())


def _chunks(rows: Iterable[KeyChange]) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """Yields the keys that exist and their records, in at least one chunk."""
    keys: list[bytes] = []
    records: list[bytes] = []
    size = 0
    for key, record in rows:
        if record is not None:
            row_bytes = len(key) + len(record) + _LENGTHS_BYTES
            if keys and size + row_bytes > CHUNK_BYTES:
                yield keys, records
                keys, records, size = [], [], 0
            keys.append(key)
            records.append(record)
            size += row_bytes
    yield keys, records
