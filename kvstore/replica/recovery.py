"""Recovery at a start: reads each group's log and makes the node's replicas."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore.cluster.ids import META_GROUP, GroupId, Index, MemberId, ReplicaId, member_of
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import decode_configuration
from kvstore.cluster.raft.core import Raft
from kvstore.cluster.raft.ready import HardState
from kvstore.commitlog.commit_log import CommitLog, Position, Record
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.replica.log.log_records import (
    Bounds,
    RecordKind,
    Stay,
    decode_bounds,
    decode_hard_state,
    decode_stay,
)
from kvstore.replica.log.log_store import LogStore
from kvstore.replica.replica import Replica
from kvstore.replica.snapshot.installer import drop_other_generations
from kvstore.storage.engine.engine import Engine
from kvstore.storage.state.partition_state import PartitionState
from kvstore.storage.state.position import check_not_quarantined, load_generation, load_position
from kvstore.storage.state.sessions import SESSIONS_MAX

LOG_CACHE_BYTES_PER_GROUP: Final = 128 << 10
"""Applied entries stay in memory up to this size, for followers a little behind. The leader reads
older ones back from the commit log. A node may have a thousand groups."""


class RecoveredLogs:
    """Takes the commit log's records in the order of writing, and keeps the resulting logs."""

    def __init__(self) -> None:
        self._logs: dict[GroupId, LogStore] = {}
        self._hard_states: dict[GroupId, HardState] = {}
        self._stays: dict[GroupId, Stay] = {}

    def visit(self, record: Record, position: Position) -> None:
        """Takes one record; raises CorruptionError when it does not fit the ones before,
        ConfigurationError when it is of a newer version."""
        group = GroupId(record.group)
        if record.kind == RecordKind.STAY:
            self._begin_stay(group, decode_stay(record.payload))
        elif not record.payload:
            pass  # of a stay that is over
        elif record.kind == RecordKind.ENTRIES:
            self._log_of(group).recover(record.payload, position)
        elif record.kind == RecordKind.BOUNDS:
            self._log_of(group).recover_bounds(decode_bounds(record.payload))
        elif record.kind == RecordKind.HARD_STATE:
            self._hard_states[group] = decode_hard_state(record.payload)
        else:
            raise ConfigurationError(
                f"the commit log has a record of kind {record.kind}, which this version does not"
                " know: it was written by a newer one"
            )

    def _begin_stay(self, group: GroupId, stay: Stay) -> None:
        """`stay` begins or ends, unless its record is repeated: all before it is void."""
        if stay != self._stays.get(group):
            self._stays[group] = stay
            self._logs.pop(group, None)
            self._hard_states.pop(group, None)

    @property
    def groups(self) -> list[GroupId]:
        """Those that have something and were not handed over, and those that were left."""
        return sorted(self._logs.keys() | self._hard_states.keys() | self._stays.keys())

    def stay(self, group: GroupId, me: ReplicaId) -> Stay | None:
        """The last stay of `me`, which is this node, in `group`; None: there is nothing of it."""
        is_known = group in self._logs or group in self._hard_states
        return self._stays.get(group) or (Stay(member_of(me, 0)) if is_known else None)

    def take(self, group: GroupId) -> tuple[LogStore, HardState]:
        """Hands over the log and hard state of `group`, which may be empty.

        Raises CorruptionError when the beginning of its log is missing.
        """
        log = self._log_of(group)
        try:
            log.end_recovery()
        except CorruptionError as problem:
            raise CorruptionError(f"group {group}: {problem}") from None
        del self._logs[group]
        self._stays.pop(group, None)
        return log, self._hard_states.pop(group, HardState())

    @property
    def first_segment(self) -> int | None:
        """The first segment with an entry of a group that was not handed over; else None."""
        firsts = [log.first_segment for log in self._logs.values()]
        return min((first for first in firsts if first is not None), default=None)

    def _log_of(self, group: GroupId) -> LogStore:
        log = self._logs.get(group)
        if log is None:
            log = self._logs[group] = LogStore(LOG_CACHE_BYTES_PER_GROUP)
        return log


@dataclass(frozen=True, slots=True)
class ReplicaMaker:
    """Makes this node's replicas from what the disk holds of them."""

    config: RaftConfig
    engine: Engine
    reader: CommitLog
    recovered: RecoveredLogs
    random: Random
    sessions_max: int = SESSIONS_MAX
    """Sessions of each partition: the same on all nodes, for good."""

    def make(self, group: GroupId, me: MemberId, voters: frozenset[MemberId]) -> Replica:
        """The replica `me` of `group`, as persisted or new; `voters` are those it began with.

        Raises CorruptionError when the state is in quarantine or ahead of its log, or when the log
        has let go of entries that the state lacks.
        """
        check_not_quarantined(self.engine, group)
        log, hard_state = self.recovered.take(group)
        log.reader = self.reader
        state = (
            None if group == META_GROUP else PartitionState(self.engine, group, self.sessions_max)
        )
        generation = load_generation(self.engine, group)
        position = load_position(self.engine, group)
        drop_other_generations(self.engine, group, generation.number)
        applied = position.applied_index
        installed = Bounds(generation.index, generation.term)
        completes = log.bounds.index < applied == installed.index and not log.holds(installed)
        if completes:
            # The state was switched, and a crash came before the log was.
            log.install(installed)
        if applied < log.first_index() - 1:
            raise CorruptionError(
                f"group {group} has applied {applied} entries, but its log begins at"
                f" {log.first_index()}: part of the engine's data is missing"
            )
        if applied > log.last_index():
            raise CorruptionError(
                f"group {group} has applied {applied} entries, but its log ends at"
                f" {log.last_index()}: part of the commit log is missing"
            )
        core = Raft(
            replica=me,
            config=self.config,
            configuration=position.configuration or _configuration_at(applied, log, voters),
            hard_state=hard_state,
            storage=log,
            applied=applied,
            random=self.random,
        )
        return Replica(group, me, core, log, state, completes_installation=completes)


def _configuration_at(applied: Index, log: LogStore, voters: frozenset[MemberId]) -> Configuration:
    """The configuration as of `applied`, from the log: the state has none on record. Either it
    never changed, or an older version wrote the state, and the log is complete."""
    changes = log.membership_entries(log.first_index(), Index(applied + 1))
    return decode_configuration(changes[-1].data) if changes else Configuration(voters)
