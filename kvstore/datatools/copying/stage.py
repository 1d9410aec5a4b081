"""Holds the rows of a copy, under their new keys, in a temporary file."""

import sqlite3
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.bulk.scratch import scratch_database
from kvstore.gateways.redis.write_order import Step, step_of

_SCHEMA: Final = """
    CREATE TABLE staged (key BLOB PRIMARY KEY, step INT, ends_ms INT, value BLOB);
    CREATE TABLE selected (key BLOB)
"""


def _now_ms() -> int:
    return time.monotonic_ns() // 1_000_000


class Stage:
    """Rows by their keys. Their TTLs run on while they are here."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self.count = 0
        self._run = database.execute
        self._steps: set[Step] = set()

    def add(self, key: bytes, value: bytes, ttl_ms: int, source_key: bytes) -> None:
        """Adds a row, which had `source_key`. A `ttl_ms` of 0 stands for no TTL."""
        step = step_of(source_key, value)
        ends_ms = ttl_ms and _now_ms() + ttl_ms
        self._run("INSERT INTO staged VALUES (?, ?, ?, ?)", (key, int(step), ends_ms, value))
        self._steps.add(step)
        self.count += 1

    @property
    def has_pages(self) -> bool:
        """Whether the rows include a large Redis collection."""
        return Step.PUT_PAGES in self._steps

    def has(self, key: bytes) -> bool:
        """Returns whether a row has `key`."""
        return self._run("SELECT 1 FROM staged WHERE key = ?", (key,)).fetchone() is not None

    def first_key(self, prefix: bytes) -> bytes | None:
        """Returns the first key with `prefix`, if there is one."""
        query = "SELECT key FROM staged WHERE key >= ? ORDER BY key LIMIT 1"
        found = self._run(query, (prefix,)).fetchone()
        return found[0] if found and found[0].startswith(prefix) else None

    def value(self, key: bytes) -> bytes:
        """Returns the value of `key`, or nothing if no row has it."""
        found = self._run("SELECT value FROM staged WHERE key = ?", (key,)).fetchone()
        return found[0] if found else b""

    def set_value(self, key: bytes, value: bytes) -> None:
        """Replaces the value of `key`."""
        self._run("UPDATE staged SET value = ? WHERE key = ?", (value, key))

    def rename(self, prefix: bytes, new_prefix: bytes) -> None:
        """Gives the keys with `prefix` another one, which must not begin with `prefix`."""
        while (key := self.first_key(prefix)) is not None:
            self._run(
                "UPDATE staged SET key = ? WHERE key = ?", (new_prefix + key[len(prefix) :], key)
            )

    def sweeper_keys(self) -> Iterator[bytes]:
        """Yields the keys of the Redis sweeper, as they were when the iteration began."""
        if Step.SWEEPER_KEYS in self._steps:
            self._run("DELETE FROM selected")
            query = "INSERT INTO selected SELECT key FROM staged WHERE step = ?"
            self._run(query, (int(Step.SWEEPER_KEYS),))
            yield from (key for (key,) in self._run("SELECT key FROM selected"))

    def extremes(self) -> Iterator[Row[bytes]]:
        """Yields the rows with the shortest key, the longest key and the largest value."""
        for extreme in ("min(length(key))", "max(length(key))", "max(length(value))"):
            (key, _) = self._run(f"SELECT key, {extreme} FROM staged").fetchone()  # noqa: S608 - constants
            if key is not None:
                yield Row(key, self.value(key))

    def in_steps(self) -> Iterator[Iterator[Row[bytes]]]:
        """Yields the rows of each step of writing, with what is left of their TTLs."""
        for step in sorted(self._steps):
            found = self._run("SELECT key, value, ends_ms FROM staged WHERE step = ?", (int(step),))
            yield (Row(key, value, ends and max(1, ends - _now_ms())) for key, value, ends in found)


@contextmanager
def new_stage() -> Iterator[Stage]:
    """Yields an empty stage. Raises OSError if the disk of temporary files is full."""
    with scratch_database(_SCHEMA) as database:
        yield Stage(database)
