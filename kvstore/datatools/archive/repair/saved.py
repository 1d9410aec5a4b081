"""What a backup has for a repair, and how its time relates to the cluster's last recovery.

A recovery raises all revisions to its index. So a revision of the same cluster shows whether it is
from before the recovery, without comparing clocks.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from kvstore.backup.reader import BackupReader
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.record import Record, decode_record
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive.standby import SavedStandby
from kvstore.datatools.archive.table import BackupTable
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX, Row
from kvstore.datatools.bulk.special_keys import KeyKind, database_of, has_pages, kind_in_backup
from kvstore.datatools.mirror.sides import Warn
from kvstore.datatools.mirror.state import MirrorState, decode_state

_ALWAYS_KEPT: Final = (KeyKind.MIRROR_STATE, KeyKind.SWEEPER_STATE)
"""A standby's stored increment is read from the table, and so is the registry of collections."""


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
        self.marks: dict[bytes, Mapping[int, int]] = {}
        """For each prefix of which the backup is a standby, the cluster's revisions at which the
        standby had it. They are empty if the backup can only add keys."""
        self.is_of_cluster = False
        """Whether the backup was taken from this cluster."""
        self.predates_recovery = False
        """Whether the cluster was recovered, and nothing shows that the backup came later."""
        self.follows_recovery = False
        """Whether the backup was taken from this cluster after its last recovery."""
        self.is_overtaken = False
        """Whether the backup follows that recovery, and is only the cluster's state of moments ago.
        Then programs have just deleted any key that the cluster lacks."""
        self.has_older_keys = False
        """Whether a wanted key was last written before that recovery, if the backup follows it."""
        self.without_copy: list[int] = []
        """The wanted partitions of which `recover --backup` has found no copy."""
        self._time_ms = time_ms
        self._states: dict[bytes, MirrorState] = {}

    def load(self, reader: BackupReader, warn: Warn, advance: Callable[[int], None]) -> None:
        """Reads the whole backup. Finishes the increment that a standby was applying."""
        standby, done = SavedStandby(b""), 0
        for chunk in reader.chunks():
            self._add(chunk)
            for key, record in chunk:
                if key.endswith(STATE_KEY_SUFFIX):
                    self._add_state(key, decode_record(record).value, standby)
            advance(done := done + len(chunk))
        if reader.header.is_snapshot:
            for key, changed in standby.increments(self.table):
                self.table.remove(key)
                self._add([] if changed is None else [(key, changed)])
            self.marks = {each: self._mark(state, warn) for each, state in self._states.items()}
        else:  # it can only add keys
            self.marks = {each: {} for each in self._states}
        self._place_in_time(reader)

    def is_wanted(self, key: bytes) -> bool:
        """Returns whether `key` is in a partition to repair. A standby's own keys, outside the
        mirrored prefixes, are not wanted."""
        return self.partition_of(key) in self.partitions and self.is_mirrored(key)

    def is_mirrored(self, key: bytes) -> bool:
        """Returns whether `key` may be a copy of one of the cluster's keys."""
        return not self.marks or key.startswith(tuple(self.marks))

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

    def supersedes(self, key: bytes, current: Record) -> bool:
        """Returns whether the backup's state of `key` is at least as new as the cluster's."""
        partition = self.partition_of(key)
        return any(
            key.startswith(prefix) and current.mod_revision <= mark.get(partition, 0)
            for prefix, mark in self.marks.items()
        )

    def _add(self, rows: Sequence[tuple[bytes, bytes]]) -> None:
        kept = []
        for key, encoded in rows:
            record = decode_record(encoded)
            kind = kind_in_backup(key, record)
            if kind is KeyKind.DATA and self.partition_of(key) in self.partitions:
                self.has_older_keys |= record.mod_revision <= self.cluster.recovery_index
            elif kind is KeyKind.PAGE:
                self.databases.add(database_of(key))
            elif kind not in _ALWAYS_KEPT and not has_pages(record):
                continue
            kept.append((key, encoded))
        self.table.add(kept)

    def _add_state(self, key: bytes, value: bytes, standby: SavedStandby) -> None:
        state = decode_state(value)
        if state is not None and state.source == self.cluster.cluster_id:
            self._states[key.removesuffix(STATE_KEY_SUFFIX)] = state
            standby.add_state(key, value)

    def _mark(self, state: MirrorState, warn: Warn) -> Mapping[int, int]:
        if state.strays:
            warn("other clients may have written to the standby, and the repair copies that too")
        if state.mark is None or state.position is None or state.is_promoting:
            warn("the standby had no complete copy, so lost changes and deletes stay lost")
        elif state.position.recovery_index == self.cluster.recovery_index:
            warn(
                "the cluster was not recovered since this backup of its standby, so only absent"
                " keys are added. After a rollback, run `kvstore recover --rolled-back` first"
            )
        else:
            return state.mark
        return {}

    def _place_in_time(self, reader: BackupReader) -> None:
        recovery = self.cluster.recovery_index
        self.is_of_cluster = reader.header.cluster_id == self.cluster.cluster_id
        if not self.is_of_cluster:
            positions = [each.position for each in self._states.values() if each.position]
            is_later = any(each.recovery_index == recovery for each in positions)
            self.predates_recovery = recovery > 0 and not is_later
            return
        starts = [each.start for each in reader.footer.sections]
        self.follows_recovery = 0 < recovery <= min(each.revision for each in starts)
        self.predates_recovery = recovery > 0 and not self.follows_recovery
        if not reader.header.is_snapshot:  # a copy that exists has been through an election
            empty = (each.partition for each in starts if not (each.term or each.revision))
            self.without_copy = sorted(self.partitions.intersection(empty))
