"""Collects the watch events of one command while the command is applied.

Only the general apply path (changes.py) uses this module. The fast path does not.
"""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

from kvstore.cluster.ids import GroupId
from kvstore.codec.watch.events import Events, TransactionEvents, encode_events
from kvstore.storage.apply.stored_records import StoredRecords

PREVIOUS_BYTES_MAX: Final = 32 << 20
"""A command's events omit the previous records if those would exceed this size."""

_TRANSACTION_ID: Final = Struct(">IQ")


class _Event(NamedTuple):
    revision: int
    kind: int
    key: bytes
    argument: bytes
    previous: bytes | None


class EventJournal:
    """Collects the events of the current command, and groups them by transaction."""

    def __init__(self, group: GroupId, stored: StoredRecords) -> None:
        self._stored = stored
        self._group = group
        self._events: list[_Event] = []
        self._transactions: list[TransactionEvents] = []

    def __len__(self) -> int:
        return len(self._events)

    def clear(self) -> None:
        """Resets the journal for the next command."""
        self._events = []
        self._transactions = []

    def record(
        self, revision: int, kind: int, key: bytes, argument: bytes, previous: bytes | None
    ) -> None:
        """Records a write to `key` that replaced the record `previous`."""
        self._events.append(_Event(revision, kind, key, argument, previous))

    def record_transaction(self, first: int, name: bytes = b"", writes: int = 0) -> None:
        """Marks the events from position `first` on as one transaction.

        A multi-partition transaction has a `name`, and `writes` is its total number of writes in
        all partitions.
        """
        count = len(self._events) - first
        if count:
            # Revisions never repeat, so this id is unique.
            name = name or _TRANSACTION_ID.pack(self._group, self._events[-1].revision)
            self._transactions.append(TransactionEvents(first, count, writes or count, name))

    def truncate_from(self, first: int) -> None:
        """Discards the events from position `first` on."""
        del self._events[first:]

    def encoded(self, *, keeps_previous: bool) -> bytes:
        """Returns the events in their stored form (codec/watch/events.py)."""
        events = self._events
        stored = self._stored
        previous: list[bytes | None] | None = None
        if keeps_previous:
            size = sum([stored.size(each.key, each.previous) for each in events])
            if size <= PREVIOUS_BYTES_MAX:
                previous = [stored.whole(each.key, each.previous) for each in events]
        return encode_events(
            Events(
                [each.revision for each in events],
                bytes(each.kind for each in events),
                [each.key for each in events],
                [each.argument for each in events],
                previous,
                self._transactions,
            )
        )
