"""What a backup has for a repair, and how its time relates to the cluster's last recovery.

A recovery raises all revisions to its index. So a revision of the same cluster shows whether it is
from before the recovery, without comparing clocks.

Any backup can add the keys that the cluster lacks. A backup of one moment can do more if it has a
*mark*: the cluster's revisions up to which it has all writes. A key that the cluster last wrote at
or before the mark, and that differs in the backup, has lost a later write or deletion. A standby
keeps its mark in its mirror state. A backup of the cluster itself has the mark in its footer.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import Final

from kvstore.backup.reader import BackupReader
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.backup import SectionStart
from kvstore.codec.record import Record, decode_record
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.repair.ancestry import is_in_lineage, is_log_in_lineage
from kvstore.datatools.archive.standby import SavedStandby
from kvstore.datatools.archive.table import BackupTable
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX, Row
from kvstore.datatools.bulk.special_keys import (
    KeyKind,
    database_of,
    has_pages,
    is_internal,
    kind_in_backup,
)
from kvstore.datatools.mirror.sides import Warn
from kvstore.datatools.mirror.state import MirrorState, decode_state

_ALWAYS_KEPT: Final = (KeyKind.PAGE, KeyKind.MIRROR_STATE, KeyKind.SWEEPER_STATE)
"""A standby's stored increment is read from the table, and so is the registry of collections."""

Mark = Mapping[int, int]
"""A revision for each partition."""


class Origin(Enum):
    """The cluster from which a backup was taken."""

    OWN = auto()
    STANDBY = auto()
    OTHER = auto()


class Timing(Enum):
    """When a backup was taken."""

    BEFORE_RECOVERY = auto()
    """The cluster was recovered, and nothing shows that the backup came later."""
    AFTER_RECOVERY = auto()
    """The backup was taken from this cluster after its last recovery."""
    NO_RECOVERY = auto()
    """The cluster was never recovered, or not since this backup of its standby."""


class SavedKeys:
    """The keys that a backup has for some partitions of a cluster. Call `load` first."""

    def __init__(
        self, table: BackupTable, cluster: ClusterMap, partitions: frozenset[int], time_ms: int
    ) -> None:
        """`table` must be empty. The backup's TTLs count from the Unix time `time_ms`."""
        self.table = table
        """The wanted data, and also all parts of large Redis collections."""
        self.cluster = cluster
        self.partitions = partitions
        self.databases: set[bytes] = set()
        """The prefixes of the Redis databases that have collections with pages."""
        self.origin = Origin.OTHER
        self.timing = Timing.NO_RECOVERY
        self.prefixes: tuple[bytes, ...] = (b"",)
        """The prefixes that the backup covers. A standby has its own keys outside them."""
        self.marks: dict[bytes, Mark] = {}
        """By prefix. Where there is no mark, the backup can only add keys."""
        self.without_copy: list[int] = []
        """The wanted partitions of which `recover --backup` has found no copy."""
        self._time_ms = time_ms
        self._states: dict[bytes, MirrorState] = {}

    def load(
        self,
        reader: BackupReader,
        recovery_index: int | None,
        warn: Warn,
        advance: Callable[[int], None],
    ) -> None:
        """Reads the whole backup. Finishes the increment that a standby was applying.

        `recovery_index` is that of the backed-up cluster, which only a continuous backup records.
        """
        standby, done = SavedStandby(b""), 0
        for chunk in reader.chunks():
            self._add(chunk)
            for key, record in chunk:
                if key.endswith(STATE_KEY_SUFFIX):
                    self._add_state(key, decode_record(record).value, standby)
            done += len(chunk)
            advance(done)
        if self.cluster.recovery_index:
            self.timing = Timing.BEFORE_RECOVERY
        if reader.header.cluster_id == self.cluster.cluster_id:
            self._load_as_own(reader, recovery_index)
        elif self._states:
            self._load_as_standby(standby, warn, is_snapshot=reader.header.is_snapshot)

    def is_wanted(self, key: bytes) -> bool:
        """Returns whether the backup covers `key`, and `key` is in a partition to repair."""
        return self.partition_of(key) in self.partitions and key.startswith(self.prefixes)

    def partition_of(self, key: bytes) -> int:
        """Returns the partition that `key` has in the cluster."""
        return partition_for(key, self.cluster.settings.partitions)

    def records(self) -> Iterator[tuple[bytes, Record]]:
        """Yields the wanted keys that hold a program's data, including expired ones."""
        for key, record in self.table.records():
            if self.is_wanted(key) and kind_in_backup(key, record) is KeyKind.DATA:
                yield key, record

    def row_now(self, key: bytes, record: Record | None) -> Row[bytes] | None:
        """Returns a saved `record` with the TTL that it has left now, or None if it has expired."""
        if record is None:
            return None
        if not record.expiry_ms:
            return Row(key, record.value)
        left_ms = record.expiry_ms - max(0, time.time_ns() // 1_000_000 - self._time_ms)
        return Row(key, record.value, left_ms) if left_ms > 0 else None

    def row_of(self, key: bytes) -> Row[bytes] | None:
        """Returns the backup's version of `key`, or None if it has none that is still valid."""
        return self.row_now(key, self.table.get(key))

    def is_outdated(self, key: bytes, current: Record) -> bool:
        """Returns whether the cluster's `current` record has lost a later write or deletion."""
        if not self._is_within_mark(key, current.mod_revision):
            return False
        if not self.is_wanted(key) or is_internal(key, current):
            return False
        record = self.table.get(key)
        if record is None:
            return True
        if self.origin is Origin.OWN and record.mod_revision <= current.mod_revision:
            return False  # the same write, or one that has reused a revision after a rollback
        if record.expiry_ms or current.expiry_ms:
            return True  # the lost write may have changed only the TTL
        return record.value != current.value

    def may_conflict(self, key: bytes, current: Record) -> bool:
        """Returns whether a write since the recovery may hide a lost one. The cluster's `current`
        record must differ from the backup."""
        is_later = current.mod_revision >= self.cluster.recovery_index
        if self.timing is not Timing.BEFORE_RECOVERY or not is_later:
            return False
        # If the backup lacks the key, a deletion was lost only if the key is older than the backup.
        return self.table.get(key) is not None or self._is_within_mark(key, current.create_revision)

    def _is_within_mark(self, key: bytes, revision: int) -> bool:
        partition = self.partition_of(key)
        return any(
            key.startswith(prefix) and revision <= mark.get(partition, 0)
            for prefix, mark in self.marks.items()
        )

    def _add(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        kept = []
        for key, encoded in rows:
            record = decode_record(encoded)
            kind = kind_in_backup(key, record)
            if kind is KeyKind.PAGE:
                self.databases.add(database_of(key))
            is_wanted_data = kind is KeyKind.DATA and self.partition_of(key) in self.partitions
            if is_wanted_data or kind in _ALWAYS_KEPT or has_pages(record):
                kept.append((key, encoded))
        self.table.add(kept)

    def _add_state(self, key: bytes, value: bytes, standby: SavedStandby) -> None:
        state = decode_state(value)
        if state is not None and state.source == self.cluster.cluster_id:
            self._states[key.removesuffix(STATE_KEY_SUFFIX)] = state
            standby.add_state(key, value)

    def _load_as_standby(self, standby: SavedStandby, warn: Warn, *, is_snapshot: bool) -> None:
        self.origin = Origin.STANDBY
        self.prefixes = tuple(self._states)
        positions = [state.position for state in self._states.values() if state.position]
        if any(each.recovery_index == self.cluster.recovery_index for each in positions):
            self.timing = Timing.NO_RECOVERY
        if not is_snapshot:
            return
        for key, changed in standby.increments(self.table):
            self.table.remove(key)
            if changed is not None:
                self._add([(key, changed)])
        for prefix, state in self._states.items():
            mark = self._mark_of_standby(state, warn)
            if mark:
                self.marks[prefix] = mark

    def _mark_of_standby(self, state: MirrorState, warn: Warn) -> Mark | None:
        if state.strays:
            warn("other clients may have written to the standby, and the repair copies that too")
        if state.mark is None or state.position is None or state.is_promoting:
            warn("the standby had no complete copy, so lost changes and deletes stay lost")
            return None
        if state.position.recovery_index == self.cluster.recovery_index:
            warn(
                "the cluster was not recovered since this backup of its standby, so only absent"
                " keys are added. After a rollback, run `kvstore recover --rolled-back` first"
            )
            return None
        return state.mark

    def _load_as_own(self, reader: BackupReader, recovery_index: int | None) -> None:
        self.origin = Origin.OWN
        starts = [section.start for section in reader.footer.sections]
        if 0 < self.cluster.recovery_index <= min(start.revision for start in starts):
            self.timing = Timing.AFTER_RECOVERY
        if not reader.header.is_snapshot:
            # A copy that exists has been through an election.
            empty = [start.partition for start in starts if start.term == start.revision == 0]
            self.without_copy = sorted(self.partitions.intersection(empty))
        elif self._is_own_mark(starts, recovery_index):
            self.marks[b""] = {start.partition: start.revision for start in starts}

    def _is_own_mark(self, starts: Sequence[SectionStart], recovery_index: int | None) -> bool:
        """Returns whether the revisions of `starts` precede the last recovery of this history."""
        if max(start.revision for start in starts) >= self.cluster.recovery_index:
            return False
        if recovery_index is not None:
            return is_in_lineage(self.cluster, recovery_index)
        return is_log_in_lineage(self.cluster, min(start.applied_index for start in starts))
