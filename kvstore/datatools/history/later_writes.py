"""Finds the writes that followed the window of an undo.

A key that exists shows a later write by its revision. An absent key shows nothing, although it may
have been put and deleted again. For such keys, this module reads the backup's later increments, and
then the cluster's change stream, which reaches up to the commit.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import closing
from typing import Final

from kvstore import AsyncClient, Change, ChangeKind, HistoryGone, PermissionDenied, Record
from kvstore.backup.increment_file import StoredMark
from kvstore.client.admin.changed_keys import ChangedKeys
from kvstore.codec.record import decode_record
from kvstore.datatools.archive.names import Increment
from kvstore.datatools.history.differences import has_expired, is_change
from kvstore.datatools.history.past import Past, clock_of
from kvstore.datatools.history.selection import Selection
from kvstore.datatools.history.special_keys import is_internal

_PAUSE_MS_MIN: Final = 10_000
"""Changes that follow each other more closely may come from one job."""
_FOLLOWED_MARKS_MAX: Final = 3600


class LaterWrites:
    """Collects which keys of a mistake were written again. An expiry is no write."""

    def __init__(self, selection: Selection, revisions: Mapping[int, int]) -> None:
        """`revisions` are those of the partitions up to which the backup has all writes."""
        self.keys: set[bytes] = set()
        self.is_complete = True
        """Whether the writes of all times since the window were seen."""
        self._selection = selection
        self._revisions = revisions
        self._tracked: dict[bytes, Record | None] = {}

    def track(self, key: bytes, record: Record | None) -> None:
        """Looks for writes to `key`, which had `record` at the end of the window."""
        if record is None or record.expiry_ms:  # otherwise, its absence proves a write
            self._tracked[key] = record

    def read_backup(self, past: Past, after: Increment) -> None:
        """Notes the writes in the increments that follow `after`. Blocks."""
        for layer in past.layers_after(self._selection, after.number) if self._tracked else ():
            if layer is None:
                self.is_complete = False
                continue
            for key, data in layer.rows:
                if key in self._tracked:
                    self._note_row(key, data, layer.mark)

    async def read_cluster(self, client: AsyncClient) -> bool:
        """Notes the writes since the end of the backup, or since the last call.

        Returns whether that added keys.
        """
        if not self._tracked:
            return False
        known = len(self.keys)
        with closing(ChangedKeys(client, self._selection.prefix, self._is_write)) as changed:
            try:
                now = await changed.current_revisions()
                since, self._revisions = {each: self._revisions[each] for each in now}, now
                if since != now:
                    await changed.start(since)
                    await changed.catch_up(now)
            except (HistoryGone, PermissionDenied):
                self.is_complete = False
            self.keys.update(*changed.by_partition.values())
        return len(self.keys) > known

    def _is_write(self, change: Change[bytes]) -> bool:
        return change.key in self._tracked and change.kind is not ChangeKind.EXPIRY

    def _note_row(self, key: bytes, data: bytes | None, mark: StoredMark) -> None:
        last = self._tracked[key]
        if data is None and has_expired(last, clock_of(key, mark)):
            self._tracked[key] = None
        elif not (data and last and decode_record(data).mod_revision == last.mod_revision):
            self.keys.add(key)


def end_of_changes(
    past: Past,
    selection: Selection,
    after: Increment,
    doubtful: Increment | None,
    old_records: Mapping[bytes, Record | None],
) -> int | None:
    """Returns the time until which the keys went on changing right after the mark `after`, or None.

    The mark `doubtful` counts however late it is. A return to `old_records` does not count: it may
    be an earlier run of the undo, and undoing that would repeat the mistake.
    """

    def counts(key: bytes, record: Record | None) -> bool:
        is_back = key in old_records and not is_change(old_records[key], record)
        return not (is_back or is_internal(key, record))

    end_ms = None
    for increment, rows, _mark in filter(None, past.layers_after(selection, after.number)):
        if increment is None or increment.number > after.number + _FOLLOWED_MARKS_MAX:
            break
        if increment.time_ms > (end_ms or after.time_ms) + _PAUSE_MS_MIN and increment != doubtful:
            break
        if any(counts(key, decode_record(data) if data else None) for key, data in rows):
            end_ms = increment.time_ms
    return end_ms
