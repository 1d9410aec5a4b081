"""Compares a backup with the cluster, and plans the repair. Writes nothing to the cluster.

Only a program's data are repaired (bulk/special_keys.py). A restored lock would block its waiters
for a holder that has gone, and a restored message would be published again. A key whose TTL has
ended since the backup stays absent, and so does a key that was deleted since the recovery.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from dataclasses import dataclass, field

from kvstore.client import AsyncClient
from kvstore.client.admin.changed_keys import require_watchable
from kvstore.codec.record import Record
from kvstore.datatools.archive.repair.collections import Collections, Databases, Remedy, for_each
from kvstore.datatools.archive.repair.later import LaterKeys, later_keys
from kvstore.datatools.archive.repair.saved import Origin, SavedKeys, Timing
from kvstore.datatools.archive.repair.verdict import Findings
from kvstore.datatools.archive.replace import EXAMPLES_MAX, Effect, Tally
from kvstore.datatools.archive.table import BackupTable, backup_table
from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.bulk.special_keys import collection_id_in, is_internal
from kvstore.datatools.bulk.writer import in_batches
from kvstore.errors import PermissionDenied


@dataclass(frozen=True, slots=True)
class Plan:
    """What a repair from `saved` would change. `empty_plan` creates a plan for `fill_plan`."""

    saved: SavedKeys
    missing: BackupTable
    """The keys to add."""
    outdated: BackupTable
    """The keys that have lost an update or a deletion."""
    databases: Databases
    findings: Findings = field(default_factory=Findings)
    changes: Tally = field(default_factory=Tally)
    """What `--reapply` would do to the keys that differ from the backup."""
    conflicts: list[bytes] = field(default_factory=list)
    """The first few of the possible conflicts."""


@contextmanager
def empty_plan(saved: SavedKeys) -> Iterator[Plan]:
    """Yields a plan whose keys are kept in temporary files."""
    with backup_table() as missing, backup_table() as outdated:
        yield Plan(saved, missing, outdated, Databases(saved.databases))


async def fill_plan(
    client: AsyncClient,
    plan: Plan,
    advance: Callable[[int], None],
    later_state: SavedKeys | None = None,
) -> None:
    """Fills an empty `plan`. The keys that a `later_state` of the cluster has are not lost."""
    with later_keys(client, plan.saved) as later, backup_table() as roots:
        collections = Collections(client, plan.saved, plan.databases, roots)
        await _Planner(client, plan, later, collections, later_state).run(advance)


class _Planner:
    def __init__(
        self,
        client: AsyncClient,
        plan: Plan,
        later: LaterKeys,
        collections: Collections,
        later_state: SavedKeys | None,
    ) -> None:
        self._client = client
        self._plan = plan
        self._saved = plan.saved
        self._findings = plan.findings
        self._later = later
        self._collections = collections
        self._later_state = later_state

    async def run(self, advance: Callable[[int], None]) -> None:
        done = 0
        for batch in in_batches(Row(key, each.value) for key, each in self._saved.records()):
            await self._compare([row.key for row in batch])
            done += len(batch)
            advance(done)
        self._findings.has_history = self._later.has_history
        # Without a loss, a scan would find nothing, and would need every partition to be up.
        if self._saved.marks or self._saved.timing is not Timing.NO_RECOVERY:
            for prefix in self._saved.prefixes:
                await self._scan_cluster(prefix)
        await self._collections.find_roots()
        await for_each(self._collections.roots_at_risk(), self._examine_collection)

    async def _compare(self, keys: Sequence[bytes]) -> None:
        """Compares some keys of the backup with the cluster."""
        found = await self._client.get_many_records(keys)
        absent: dict[bytes, Row[bytes]] = {}
        updated: list[Row[bytes]] = []
        for key in keys:
            record, current = self._saved.table.get(key), found.get(key)
            if record is not None:
                self._note_age(record, current)
            row = self._saved.row_now(key, record)
            if row is None:
                if current is None:
                    self._findings.expired += 1
            elif current is None:
                absent[key] = row
            elif self._saved.is_outdated(key, current):
                updated.append(row)
            else:
                self._findings.kept += 1
                if current.value != row.value or bool(current.expiry_ms) != bool(row.ttl_ms):
                    self._keep_different(key, current)
        absence = await self._later.explain(absent)
        self._findings.kept += absence.written
        self._findings.deleted_later += len(absence.deleted)
        for key in absence.deleted:
            self._keep_different(key, None)
        await for_each((absent[key] for key in absence.lost), self._plan_addition)
        await for_each(updated, self._plan_update)

    def _keep_different(self, key: bytes, current: Record | None) -> None:
        """Counts a key that differs from the backup, and stays. None stands for a key that was
        deleted since the recovery."""
        self._plan.changes.add(key, Effect.KEEP)
        if current is None or self._saved.may_conflict(key, current):
            self._findings.conflicts += 1
            if self._findings.conflicts <= EXAMPLES_MAX:
                self._plan.conflicts.append(key)

    def _note_age(self, record: Record, current: Record | None) -> None:
        if record.mod_revision <= self._saved.cluster.recovery_index:
            self._findings.older_than_recovery += 1
        if current is None or current.value != record.value:
            return
        if current.create_revision > record.mod_revision:
            self._findings.restored_earlier += 1

    async def _plan_addition(self, row: Row[bytes]) -> None:
        if self._later_state is not None and self._later_state.table.get(row.key) is not None:
            return
        self._plan.missing.add_keys([row.key])
        if await self._is_whole(row):
            self._findings.missing += 1
            self._plan.changes.add(row.key, Effect.ADD)

    async def _plan_update(self, row: Row[bytes]) -> None:
        self._plan.outdated.add_keys([row.key])
        if await self._is_whole(row):
            self._findings.lost_updates += 1
            self._plan.changes.add(row.key, Effect.OVERWRITE)

    async def _is_whole(self, row: Row[bytes]) -> bool:
        """Returns False for a collection that lacks pages, which a repair can only report."""
        if not collection_id_in(row.value):
            return True
        pages = await self._collections.survey(row.key, row.value)
        return not pages.missing

    async def _scan_cluster(self, prefix: bytes) -> None:
        """Finds the lost deletions, and the Redis databases of which the backup has no page.

        A key with a TTL counts as deleted too: if it was not, its TTL has run out in the backup.
        """
        if not await self._may_scan(prefix):
            self._findings.has_seen_all_keys = False
            return
        async with aclosing(self._client.scan_records(prefix=prefix)) as records:
            async for key, record in records:
                self._plan.databases.note(key, record)
                is_data = self._saved.is_wanted(key) and not is_internal(key, record)
                if is_data and self._saved.row_of(key) is None:
                    self._plan_deletion(key, record)

    def _plan_deletion(self, key: bytes, current: Record) -> None:
        """Takes a key that only the cluster has, and deletes it if its deletion was lost."""
        if self._saved.is_outdated(key, current):
            self._plan.outdated.add_keys([key])
            self._findings.lost_deletions += 1
            self._plan.changes.add(key, Effect.DELETE)
        else:
            self._keep_different(key, current)

    async def _may_scan(self, prefix: bytes) -> bool:
        """Returns False if the user may not read `prefix`, and the repair can do without that."""
        if self._saved.origin is Origin.STANDBY and prefix in self._saved.marks:
            return True
        try:
            await require_watchable(self._client, prefix)
        except PermissionDenied:
            return False
        return True

    async def _examine_collection(self, key: bytes) -> None:
        diagnosis = await self._collections.diagnose(key)
        if diagnosis is not None and diagnosis.remedy in (Remedy.ADD_PAGES, Remedy.GO_BACK):
            self._findings.mendable += 1
