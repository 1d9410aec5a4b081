"""Compares the keys of a backup with those of a running cluster, in bounded memory."""

import sqlite3
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from kvstore import AsyncClient
from kvstore.codec.record import Record, decode_record
from kvstore.datatools.bulk.pairs import KeyPair, diff
from kvstore.datatools.bulk.scratch import scratch_database

_SCHEMA: Final = "CREATE TABLE records (key BLOB PRIMARY KEY, record BLOB)"


class BackupTable:
    """Records of a backup, sorted by key in a temporary file. `backup_table` creates one."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def add(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """Adds keys with their encoded records, such as a chunk of a BackupReader."""
        self._database.executemany("REPLACE INTO records VALUES (?, ?)", rows)

    def remove(self, key: bytes) -> None:
        """Removes `key`, if the table has it."""
        self._database.execute("DELETE FROM records WHERE key = ?", (key,))

    def get(self, key: bytes) -> Record | None:
        """Returns the record of `key`, if the table has it."""
        row = self._database.execute("SELECT record FROM records WHERE key = ?", (key,)).fetchone()
        return None if row is None else decode_record(row[0])

    def pairs(self, client: AsyncClient, prefix: bytes) -> AsyncGenerator[KeyPair]:
        """Yields, in order, each key that is in the table, or in the cluster under `prefix`."""
        return diff(self._sorted(), client.scan_records(prefix=prefix))

    async def _sorted(self) -> AsyncGenerator[tuple[bytes, Record]]:
        for each in self.records():
            yield each

    def records(self) -> Iterator[tuple[bytes, Record]]:
        """Yields all keys with their records, in order."""
        for key, record in self._database.execute("SELECT key, record FROM records ORDER BY key"):
            yield key, decode_record(record)


@contextmanager
def backup_table() -> Iterator[BackupTable]:
    """Yields an empty table. Raises OSError if the disk for temporary files is full."""
    with scratch_database(_SCHEMA) as database:
        yield BackupTable(database)
