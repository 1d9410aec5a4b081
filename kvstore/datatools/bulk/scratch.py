"""A temporary SQLite database, for tables of keys that may not fit into memory."""

import errno
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager


@contextmanager
def scratch_database(schema: str) -> Iterator[sqlite3.Connection]:
    """Yields a new database with the tables of `schema`. Raises OSError if its disk is full.

    SQLite keeps a few megabytes in memory, and the rest in a temporary file without a name.
    """
    try:
        with closing(sqlite3.connect("")) as database:
            database.executescript(
                f"PRAGMA journal_mode = OFF; PRAGMA cache_size = -16384; {schema}"
            )
            yield database
    except sqlite3.OperationalError as problem:
        raise OSError(errno.EIO, f"temporary file: {problem}; TMPDIR chooses its disk") from problem
