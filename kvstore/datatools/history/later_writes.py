"""Finds the writes that followed the window of an undo.

A key that exists shows a later write by its revision. An absent key shows nothing, although it may
have been put and deleted again. For such keys, this module reads the backup's later increments, and
then the cluster's change stream, which reaches up to the commit.
"""

from collections.abc import Mapping
from contextlib import closing

from kvstore import AsyncClient, Change, ChangeKind, HistoryGone, PermissionDenied, Record
from kvstore.backup.increment_file import StoredMark
from kvstore.client.admin.following.changed_keys import ChangedKeys, require_watchable
from kvstore.codec.record import decode_record
from kvstore.datatools.archive.names import Increment
from kvstore.datatools.history.differences import has_expired
from kvstore.datatools.history.past import Past, clock_of
from kvstore.datatools.history.selection import Selection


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
                    await require_watchable(client, self._selection.prefix)
                    await changed.start(since)
                    await changed.catch_up(now)
            except HistoryGone, PermissionDenied:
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
