"""Finds the keys that programs have written since the recovery, in the cluster's history.

An absent key does not show whether it was lost or deleted. The history does, because a recovery
starts it. However, the cluster keeps it only for a while, and a delete of an absent key leaves no
trace.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import NamedTuple

from kvstore import AsyncClient, Change, ChangeKind, HistoryGone, PermissionDenied, Unavailable
from kvstore.client.admin.changed_keys import ChangedKeys, require_watchable
from kvstore.client.outcomes import gather_all
from kvstore.cluster.errors import WATCHES_DISABLED
from kvstore.datatools.archive.repair.saved import SavedKeys, Timing
from kvstore.datatools.archive.table import BackupTable, backup_table


class Absence(NamedTuple):
    """What has become of some keys that the cluster lacked."""

    lost: list[bytes]
    """The keys that no program is known to have written since the recovery."""
    written: int
    """The number of keys that a program, or another repair, has put in the meantime."""
    deleted: list[bytes]


class LaterKeys:
    """The keys that were put or deleted since the recovery. An expiry is no write."""

    def __init__(
        self, client: AsyncClient, saved: SavedKeys, keys: BackupTable, stack: ExitStack
    ) -> None:
        self.unknown: set[int] = set()
        """The partitions whose history was needed, and does not reach back to the recovery."""
        self._client = client
        self._saved = saved
        self._keys = keys
        self._stack = stack
        self._watches: dict[int, ChangedKeys] = {}
        self._disk_problem: Exception | None = None

    @property
    def has_history(self) -> bool:
        """Whether `explain` has left out every key that was deleted since the recovery."""
        return self._saved.timing is Timing.BEFORE_RECOVERY and not self.unknown

    async def explain(self, absent: Collection[bytes]) -> Absence:
        """Tells the lost keys among the backup's `absent` keys from those that were written."""
        if self._saved.timing is not Timing.BEFORE_RECOVERY:
            return Absence(list(absent), written=0, deleted=[])
        changed = await self.among(absent)
        present = await self._client.get_many(sorted(changed))
        lost = [key for key in absent if key not in changed]
        return Absence(lost, written=len(present), deleted=sorted(changed - present.keys()))

    async def among(self, keys: Collection[bytes]) -> set[bytes]:
        """Returns which of `keys` were written between the recovery and this call."""
        partitions = sorted(set(map(self._saved.partition_of, keys)) - self.unknown)
        if partitions:
            try:
                now = await ChangedKeys(self._client, b"").current_revisions()
            except PermissionDenied:
                self.unknown.update(partitions)
            else:
                await gather_all(self._catch_up(each, now[each]) for each in partitions)
        if self._disk_problem is not None:
            raise self._disk_problem
        return {key for key in keys if self._keys.get(key) is not None}

    async def _catch_up(self, partition: int, revision: int) -> None:
        recovery = self._saved.cluster.recovery_index
        if revision == recovery:
            return
        try:
            if partition not in self._watches:
                await require_watchable(self._client, b"")
                watch = ChangedKeys(self._client, b"", self._note)
                self._watches[partition] = watch
                self._stack.enter_context(closing(watch))
                await watch.start({partition: recovery})
            await self._watches[partition].catch_up({partition: revision})
        except (HistoryGone, PermissionDenied):
            self.unknown.add(partition)
        except Unavailable as problem:
            if WATCHES_DISABLED not in str(problem):
                raise
            self.unknown.update(self._saved.partitions)

    def _note(self, change: Change[bytes]) -> bool:
        """Notes the key on disk instead of in the watch's memory. Runs in the client's task."""
        try:
            if change.kind is not ChangeKind.EXPIRY:
                self._keys.add_keys([change.key])
        except sqlite3.Error as problem:
            self._disk_problem = problem
        return False


@contextmanager
def later_keys(client: AsyncClient, saved: SavedKeys) -> Iterator[LaterKeys]:
    """Yields the keys that were written since the recovery of the cluster of `saved`."""
    with backup_table() as keys, ExitStack() as watches:
        yield LaterKeys(client, saved, keys, watches)
