"""Repairs a cluster that is in use from a backup, for `kvstore restore --missing-in`.

Any backup adds the keys that the cluster lacks. The backup of the cluster's own standby does more:
its mirror state proves that it has the whole cluster at certain revisions, the *mark*. A key that
the cluster last wrote before the mark, and that differs in the standby, has lost a later write or
delete. So the standby's version replaces it. A key that was written after the mark stays.

Writes between a rollback and its recovery reuse revisions, and so seem to predate the mark.
Therefore every replaced value is saved in a file first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass

from kvstore.client import AsyncClient
from kvstore.client.outcomes import gather_all
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.record import Record
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.table import BackupTable, backup_table
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX, Row, is_state_key
from kvstore.datatools.bulk.writer import BATCH_KEYS, in_batches, in_steps
from kvstore.datatools.mirror.sides import Warn
from kvstore.datatools.mirror.state import decode_state
from kvstore.errors import ConditionFailed, InvalidArgument
from kvstore.redis.tree.layout import GARBAGE, RESERVED

Marks = Mapping[bytes, Mapping[int, int]]
"""For each mirrored prefix, the cluster's revisions at which a standby's backup has it. They
are empty if the backup can only add keys."""


@dataclass(slots=True)
class RepairCounts:
    """The numbers of keys that a repair has added, kept, overwritten and deleted."""

    put: int = 0
    kept: int = 0
    overwritten: int = 0
    deleted: int = 0


def find_marks(rows: Iterable[Row[bytes]], cluster: ClusterMap, warn: Warn) -> Marks:
    """Returns the marks of `cluster` that the `rows` of a consistent backup have."""
    marks: dict[bytes, Mapping[int, int]] = {}
    for key, value, *_ in (row for row in rows if row.key.endswith(STATE_KEY_SUFFIX)):
        state = decode_state(value)
        if state is None or state.source != cluster.cluster_id:
            continue
        marks[prefix := key.removesuffix(STATE_KEY_SUFFIX)] = {}
        if state.strays:
            warn("other clients may have written to the standby, and the repair copies that too")
        if state.has_whole_increment:
            raise InvalidArgument(
                "the standby was in the middle of an increment: start its mirror, which finishes"
                " the increment and exits, and back up the standby again"
            )
        if state.mark is None or state.position is None or state.is_promoting:
            warn("the standby had no complete copy, so lost changes and deletes stay lost")
        elif state.position.recovery_index == cluster.recovery_index:
            warn(
                "the cluster was not recovered since this backup of its standby, so only absent"
                " keys are added. After a rollback, run `kvstore recover --rolled-back` first"
            )
        else:
            marks[prefix] = state.mark
    return marks


class Repair:
    """Repairs some partitions of a cluster. Every write is conditional, so programs may run."""

    def __init__(
        self,
        client: AsyncClient,
        cluster: ClusterMap,
        partitions: frozenset[int],
        marks: Marks,
        save: Callable[[Sequence[tuple[bytes, Record]]], None],
    ) -> None:
        """`save` receives keys and their records before the repair overwrites or deletes them."""
        self._save = save
        self._client, self._partitions, self._marks = client, partitions, marks
        self._count = cluster.settings.partitions
        self._counts = RepairCounts()

    async def run(self, rows: Iterator[Row[bytes]], advance: Callable[[int], None]) -> RepairCounts:
        """Repairs the cluster from all `rows` of a backup. Safe to repeat."""
        done = 0
        with backup_table() as keys:
            for batch in in_batches(rows):
                wanted = [row for row in batch if self._is_wanted(row.key)]
                if any(self._marks.values()):
                    keys.add_keys(row.key for row in wanted)
                for step in in_steps(wanted):
                    await self._put(step)
                done += len(wanted)
                advance(done)
            for prefix in filter(self._marks.get, self._marks):
                await self._delete_absent(prefix, keys)
        return self._counts

    def _is_wanted(self, key: bytes) -> bool:
        """Ignores a standby's own keys, outside the mirrored prefixes, and its garbage lists: a
        newer Redis collection may use their pages."""
        if self._marks and not key.startswith(tuple(self._marks)):
            return False
        is_garbage_list = any(self._marks.values()) and b"/" + GARBAGE + b"{" in key
        in_partitions = partition_for(key, self._count) in self._partitions
        return in_partitions and not (is_state_key(key) or is_garbage_list)

    def _predates_mark(self, key: bytes, record: Record) -> bool:
        partition = partition_for(key, self._count)
        return any(
            key.startswith(prefix) and record.mod_revision <= mark.get(partition, 0)
            for prefix, mark in self._marks.items()
        )

    async def _put(self, rows: Sequence[Row[bytes]]) -> None:
        found = await self._client.get_many_records(row.key for row in rows)
        lost = [row for row in rows if not self._is_kept(row, found.get(row.key))]
        self._counts.kept += len(rows) - len(lost)
        self._save([(row.key, found[row.key]) for row in lost if row.key in found])
        await gather_all(self._put_row(row, found.get(row.key)) for row in lost)

    def _is_kept(self, row: Row[bytes], record: Record | None) -> bool:
        return record is not None and not (
            self._predates_mark(row.key, record)
            and (record.value != row.value or record.expiry_ms or row.ttl_ms)
        )

    async def _put_row(self, row: Row[bytes], record: Record | None) -> None:
        revision = 0 if record is None else record.mod_revision
        try:
            ttl = row.ttl_ms / 1000 or None
            await self._client.put(row.key, row.value, ttl=ttl, if_revision=revision)
        except ConditionFailed:
            self._counts.kept += 1
        else:
            self._counts.put += record is None
            self._counts.overwritten += record is not None

    async def _delete_absent(self, prefix: bytes, keys: BackupTable) -> None:
        """Deletes the keys that predate the mark, and that the standby no longer has.

        A key with a TTL goes too: if it was not deleted, its TTL has run out in the standby. The
        pages of Redis collections stay, because a collection that was written after the recovery
        may use them.
        """
        stale: list[tuple[bytes, Record]] = []
        async with aclosing(self._client.scan_records(prefix=prefix)) as records:
            async for key, record in records:
                if (
                    self._predates_mark(key, record)
                    and self._is_wanted(key)
                    and b"/" + RESERVED not in key
                    and keys.get(key) is None
                ):
                    stale.append((key, record))
                if len(stale) == BATCH_KEYS:
                    await self._delete_all(stale)
                    stale = []
        await self._delete_all(stale)

    async def _delete_all(self, stale: Sequence[tuple[bytes, Record]]) -> None:
        self._save(stale)
        await gather_all(self._delete(*each) for each in stale)

    async def _delete(self, key: bytes, record: Record) -> None:
        try:
            await self._client.delete(key, if_revision=record.mod_revision)
        except ConditionFailed:
            return
        self._counts.deleted += 1
