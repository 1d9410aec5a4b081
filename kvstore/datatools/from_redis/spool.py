"""Sorts the entries of a large collection in a temporary file.

Redis returns members in another order than the gateway's trees have. Adding them in that order
would rewrite a page for almost every member. In sorted order, each page is written about once.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Final

from kvstore.datatools.bulk.scratch import scratch_database
from kvstore.datatools.from_redis.elements import PAGE_BYTES, Elements
from kvstore.gateways.redis.core.layout import ValueType

_ENTRY_OVERHEAD_BYTES: Final = 32
_SCHEMA: Final = """
PRAGMA cache_size = -2000;
CREATE TABLE members (name BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE entries (tree INT, position INT, entry BLOB, PRIMARY KEY (tree, position, entry))
    WITHOUT ROWID;
"""


class Spool:
    """The entries of one collection's trees. Up to 2 MB stay in memory. Call `close` at the end."""

    def __init__(self, kind: ValueType) -> None:
        self.kind = kind
        self.metadata = b""
        """The collection's metadata after the entries so far."""
        self.count = 0
        self._closing = ExitStack()
        self._file = self._closing.enter_context(scratch_database(_SCHEMA))

    def close(self) -> None:
        """Deletes the file."""
        self._closing.close()

    def without_repeats(self, elements: Elements) -> Elements:
        """Returns the `elements` whose member has not been passed to this method before."""
        if self.kind in (ValueType.LIST, ValueType.STREAM):
            return elements
        insert, is_set = "INSERT OR IGNORE INTO members VALUES (?)", self.kind is ValueType.SET
        return [
            each
            for each in elements
            if self._file.execute(insert, (each if is_set else each[0],)).rowcount
        ]

    def add(self, trees: list[list[bytes]]) -> None:
        """Adds entries to each tree. A list keeps their order, and other types sort them."""
        is_list = self.kind is ValueType.LIST
        for tree, entries in enumerate(trees):
            self._file.executemany(
                "INSERT INTO entries VALUES (?, ?, ?)",
                ((tree, at if is_list else 0, each) for at, each in enumerate(entries, self.count)),
            )
            self.count += len(entries)

    def steps(self) -> Iterator[dict[int, list[bytes]]]:
        """Yields the entries of each tree in order, about PAGE_BYTES at a time; at least once."""
        step: dict[int, list[bytes]] = {}
        size = 0
        query = "SELECT tree, entry FROM entries ORDER BY tree, position, entry"
        for tree, entry in self._file.execute(query):
            if size >= PAGE_BYTES:
                yield step
                step, size = {}, 0
            step.setdefault(tree, []).append(entry)
            size += len(entry) + _ENTRY_OVERHEAD_BYTES
        yield step
