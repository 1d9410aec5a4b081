"""Decides which keys a repair adds, overwrites and deletes.

Any backup adds the keys that the cluster lacks. The backup of the cluster's own standby does more:
its mirror state proves that it has the whole cluster at certain revisions, the *mark*. A key that
the cluster last wrote before the mark, and that differs in the standby, has lost a later write or
delete. So the standby's version replaces it. A key that was written after the mark stays.

Only a program's data are repaired (bulk/special_keys.py). A restored lock would block its waiters
for a holder that has gone, and a restored message would be published again. A key whose TTL has
ended since the backup stays absent, and so does a key that was deleted since the recovery.

Writes between a rollback and its recovery reuse revisions, and so seem to predate the mark.
Therefore every replaced value is saved in a file first.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import islice, starmap
from typing import Final

from kvstore.client import AsyncClient
from kvstore.client.outcomes import gather_all
from kvstore.codec.record import Record
from kvstore.codec.text import to_cell
from kvstore.datatools.archive.repair.collections import Collections
from kvstore.datatools.archive.repair.later import LaterKeys, later_keys
from kvstore.datatools.archive.repair.saved import SavedKeys
from kvstore.datatools.archive.table import backup_table
from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.bulk.special_keys import collection_id_in, has_pages, is_internal
from kvstore.datatools.bulk.writer import BATCH_KEYS, in_batches
from kvstore.datatools.mirror.sides import Warn
from kvstore.errors import ConditionFailed

_COLLECTIONS_AT_ONCE: Final = 16

Save = Callable[[Sequence[Row[bytes]]], None]
"""Receives keys and their values before the repair overwrites or deletes them."""


@dataclass(slots=True)
class RepairCounts:
    """The numbers of keys that a repair has changed or left. A Redis collection is one key."""

    put: int = 0
    kept: int = 0
    overwritten: int = 0
    deleted: int = 0
    expired: int = 0
    """Absent keys whose TTL has ended since the backup."""
    deleted_later: int = 0
    """Absent keys that were deleted since the recovery."""
    damaged: int = 0
    """Collections that lack pages which the backup does not have either."""


@dataclass(frozen=True, slots=True)
class Need:
    """How much a cluster needs a backup."""

    missing: int
    """The number of keys that a repair would add."""
    is_certain: bool
    """Whether the history shows that nobody has deleted these keys since the recovery."""


async def find_need(client: AsyncClient, saved: SavedKeys) -> Need:
    """Counts the keys that a repair would add, and changes nothing."""
    missing = 0
    with later_keys(client, saved) as later:
        rows = filter(None, starmap(saved.row_now, saved.records()))
        for batch in in_batches(rows):
            keys = {row.key for row in batch}
            keys.difference_update(await client.get_many(sorted(keys)))
            missing += len(keys - await later.among(keys) if saved.predates_recovery else keys)
        return Need(missing, saved.predates_recovery and not later.unknown)


class Repair:
    """Repairs some partitions of a cluster. Every write is conditional, so programs may run."""

    def __init__(self, client: AsyncClient, saved: SavedKeys, save: Save, warn: Warn) -> None:
        self.counts = RepairCounts()
        self.has_helped = False
        """Whether this run, or an earlier one, has brought back a key of the backup."""
        self._client, self._saved, self._save, self._warn = client, saved, save, warn
        self._later: LaterKeys
        self._collections: Collections

    async def run(self, advance: Callable[[int], None]) -> None:
        """Repairs the cluster. Safe to repeat."""
        saved, done = self._saved, 0
        with later_keys(self._client, saved) as self._later, backup_table() as roots:
            self._collections = Collections(self._client, saved, roots)
            await self._collections.find_roots()
            for batch in in_batches(Row(key, each.value) for key, each in saved.records()):
                await self._put([row.key for row in batch])
                advance(done := done + len(batch))
            for prefix in filter(saved.marks.get, saved.marks):
                await self._delete_absent(prefix)
            await _for_each(self._collections.roots_at_risk(), self._complete_collection)

    async def _put(self, keys: Sequence[bytes]) -> None:
        found = await self._client.get_many_records(keys)
        lost = {key: row for key in keys if (row := self._row_to_write(key, found.get(key)))}
        if changed := await self._deleted_later(lost.keys() - found.keys()):
            # A program, or another repair, may have written some of them since they were read.
            written = len(await self._client.get_many(sorted(changed)))
            self.counts.kept += written
            self.counts.deleted_later += len(changed) - written
            lost = {key: row for key, row in lost.items() if key not in changed}
        await self._save_all([(key, found[key]) for key in lost if key in found])
        large = {key for key, row in lost.items() if collection_id_in(row.value)}
        await gather_all(
            self._put_row(lost[key], found.get(key)) for key in lost if key not in large
        )
        await _for_each(sorted(large), lambda key: self._put_collection(lost[key], found.get(key)))

    def _row_to_write(self, key: bytes, current: Record | None) -> Row[bytes] | None:
        record = self._saved.table.get(key)
        row = self._saved.row_now(key, record)
        if current is None:
            self.counts.expired += row is None
            return row
        if record is None or row is None:
            return None
        is_equal = current.value == row.value
        is_back = is_equal and current.create_revision > record.mod_revision
        self.has_helped |= is_back and not self._saved.is_overtaken
        if self._is_outdated(key, current) and (not is_equal or current.expiry_ms or row.ttl_ms):
            return row
        self.counts.kept += 1
        return None

    def _is_outdated(self, key: bytes, current: Record) -> bool:
        return self._saved.supersedes(key, current) and not is_internal(key, current)

    async def _deleted_later(self, absent: Collection[bytes]) -> set[bytes]:
        """Returns which `absent` keys were deleted since the recovery. Warns if that is unknown."""
        if not self._saved.predates_recovery:
            return set(absent if self._saved.is_overtaken else ())
        has_warned = bool(self._later.unknown)
        deleted = await self._later.among(absent)
        if self._later.unknown and not has_warned:
            self._warn(
                "the cluster's history does not reach back to the recovery, or you may not read all"
                " of it. So keys that were deleted since the recovery can come back"
            )
        return deleted

    async def _put_row(self, row: Row[bytes], current: Record | None) -> None:
        revision = 0 if current is None else current.mod_revision
        try:
            ttl = row.ttl_ms / 1000 or None
            await self._client.put(row.key, row.value, ttl=ttl, if_revision=revision)
        except ConditionFailed:
            self.counts.kept += 1
        else:
            self._count_write(current)

    def _count_write(self, replaced: Record | None) -> None:
        self.has_helped = True
        self.counts.put += replaced is None
        self.counts.overwritten += replaced is not None

    async def _put_collection(self, row: Row[bytes], current: Record | None) -> None:
        if current is not None and current.value == row.value:  # only its TTL may differ
            await self._put_row(row, current)
        elif (await self._collections.survey(row.key, row.value)).missing:
            self._report(row.key, "was left out, because the backup lacks some of its pages")
        elif await self._collections.put(row, current):
            self._count_write(current)
        else:
            self.counts.kept += 1

    async def _complete_collection(self, key: bytes) -> None:
        """Brings back the pages that a collection of the cluster has lost, or reports it."""
        collections, current = self._collections, await self._client.get_record(key)
        if current is None or not has_pages(current):
            return
        pages = await collections.survey(key, current.value)
        if pages.in_backup and not pages.missing:
            await collections.complete(key, current)
            self._count_write(None)
        await collections.register(key, current)
        if not pages.missing or await self._client.get(key) != current.value:
            return  # a gateway that has just changed the collection has changed its pages too
        older = self._saved.row_now(key, collections.saved_version(key, current))
        if older is None or pages.in_place or (await collections.survey(key, older.value)).missing:
            self._report(
                key,
                "has lost pages that the backup does not have. Repeat the repair with a newer"
                " backup, or delete the collection",
            )
            return
        await self._save_all([(key, current)])
        if await collections.put(older, current):
            self._count_write(current)
            self._warn(
                f"the Redis collection {to_cell(key)} had lost all its pages, and is now as in the"
                " backup, without its later changes"
            )

    def _report(self, key: bytes, problem: str) -> None:
        self.counts.damaged += 1
        self._warn(f"the Redis collection {to_cell(key)} {problem}")

    async def _delete_absent(self, prefix: bytes) -> None:
        """Deletes the keys that predate the mark, and that the standby no longer has.

        A key with a TTL goes too: if it was not deleted, its TTL has run out in the standby. A
        gateway's sweeper deletes the pages of a deleted collection.
        """
        saved = self._saved
        stale: list[tuple[bytes, Record]] = []
        async with aclosing(self._client.scan_records(prefix=prefix)) as records:
            async for key, record in records:
                if (
                    saved.is_wanted(key)
                    and self._is_outdated(key, record)
                    and saved.row_now(key, saved.table.get(key)) is None
                ):
                    stale.append((key, record))
                if len(stale) == BATCH_KEYS:
                    await self._delete_all(stale)
                    stale = []
        await self._delete_all(stale)

    async def _delete_all(self, stale: Sequence[tuple[bytes, Record]]) -> None:
        await self._save_all(stale)
        await gather_all(self._delete(*each) for each in stale)

    async def _delete(self, key: bytes, record: Record) -> None:
        try:
            await self._client.delete(key, if_revision=record.mod_revision)
        except ConditionFailed:
            return
        self.counts.deleted += 1

    async def _save_all(self, records: Sequence[tuple[bytes, Record]]) -> None:
        for key, record in records:
            if has_pages(record):
                async for parts in self._collections.parts(key, record):
                    self._save(parts)
        self._save([Row(key, record.value) for key, record in records])


async def _for_each(keys: Iterable[bytes], repair: Callable[[bytes], Awaitable[None]]) -> None:
    """Repairs the collections under `keys`, a few at a time."""
    rest = iter(keys)
    while some := list(islice(rest, _COLLECTIONS_AT_ONCE)):
        await gather_all(map(repair, some))
