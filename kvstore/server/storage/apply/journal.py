"""Collects the watch events of one command while the command is applied.

Only the general apply path (changes.py) uses this module. The fast path does not.
"""

from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.watch.events import Events, TransactionEvents, encode_events
from kvstore.server.storage.apply.stored_records import StoredRecords

PREVIOUS_BYTES_MAX: Final = 32 << 20
"""A command's events omit the previous records if those would exceed this size."""

_TRANSACTION_ID: Final = Struct(">IQ")


class EventJournal:
    """Collects the events of the current command, and groups them by transaction."""

    def __init__(self, group: GroupId, stored: StoredRecords) -> None:
        self._stored = stored
        self._group = group
        # One item for each event:
        self._revisions: list[int] = []
        self._kinds: list[int] = []
        self._keys: list[bytes] = []
        self._arguments: list[bytes] = []
        self._previous: list[bytes | None] = []
        self._transactions: list[TransactionEvents] = []

    def __len__(self) -> int:
        return len(self._keys)

    def clear(self) -> None:
        """Resets the journal for the next command."""
        if self._keys:
            self.truncate_from(0)
        self._transactions = []

    def record(
        self, revision: int, kind: int, key: bytes, argument: bytes, previous: bytes | None
    ) -> None:
        """Records a write to `key` that replaced the record `previous`."""
        self._revisions.append(revision)
        self._kinds.append(kind)
        self._keys.append(key)
        self._arguments.append(argument)
        self._previous.append(previous)

    def record_transaction(self, first: int, name: bytes = b"", writes: int = 0) -> None:
        """Marks the events from position `first` on as one transaction.

        A multi-partition transaction has a `name`, and `writes` is its total number of writes in
        all partitions.
        """
        count = len(self._keys) - first
        if count:
            # Revisions never repeat, so this id is unique.
            name = name or _TRANSACTION_ID.pack(self._group, self._revisions[-1])
            self._transactions.append(TransactionEvents(first, count, writes or count, name))

    def truncate_from(self, first: int) -> None:
        """Discards the events from position `first` on."""
        del self._revisions[first:], self._kinds[first:], self._keys[first:]
        del self._arguments[first:], self._previous[first:]

    def encoded(self, *, keeps_previous: bool) -> bytes:
        """Returns the events in their stored form (codec/watch/events.py)."""
        stored, keys, kinds = self._stored, self._keys, bytes(self._kinds)
        previous: list[bytes | None] | None = None
        if keeps_previous and sum(map(stored.size, keys, self._previous)) <= PREVIOUS_BYTES_MAX:
            previous = list(map(stored.whole, keys, self._previous))
        return encode_events(
            Events(self._revisions, kinds, keys, self._arguments, previous, self._transactions)
        )
