"""At startup, rebuilds each group's log from the commit log, and creates the replicas."""

from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore.cluster.ids import META_GROUP, GroupId, Index, MemberId, ReplicaId, member_of
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import decode_configuration
from kvstore.cluster.raft.core import Raft
from kvstore.cluster.raft.ready import HardState
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.server.commitlog.commit_log import CommitLog, LogPosition, LogRecord
from kvstore.server.replica.log.log_records import (
    Bounds,
    MemberEpoch,
    RecordKind,
    decode_bounds,
    decode_hard_state,
    decode_member_epoch,
)
from kvstore.server.replica.log.log_store import LogStore
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.snapshot.installer import drop_other_generations
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.position import (
    check_not_quarantined,
    load_generation,
    load_position,
)
from kvstore.server.storage.state.sessions import SESSIONS_MAX

LOG_CACHE_BYTES_DEFAULT: Final = 128 << 10


class ReplayedLogs:
    """Rebuilds the Raft log and hard state of each group from the commit log's records."""

    def __init__(self, cache_bytes: int = LOG_CACHE_BYTES_DEFAULT) -> None:
        """Each log keeps `cache_bytes` of applied entries in memory, for followers that lag
        slightly. A leader reads older entries back from the commit log."""
        self._cache_bytes = cache_bytes
        self._logs: dict[GroupId, LogStore] = {}
        self._hard_states: dict[GroupId, HardState] = {}
        self._member_epochs: dict[GroupId, MemberEpoch] = {}

    def visit(self, record: LogRecord, position: LogPosition) -> None:
        """Replays one record. Records must arrive in the order in which they were written.

        Raises CorruptionError if the record contradicts earlier ones, and ConfigurationError if a
        newer release wrote it.
        """
        group = GroupId(record.group)
        if record.kind == RecordKind.MEMBER_EPOCH:
            self._begin_member_epoch(group, decode_member_epoch(record.payload))
        elif not record.payload:
            pass  # left by the end of a member epoch, or by a test of the disk
        elif record.kind == RecordKind.ENTRIES:
            self.log_of(group).recover(record.payload, position)
        elif record.kind == RecordKind.BOUNDS:
            self.log_of(group).recover_bounds(decode_bounds(record.payload))
        elif record.kind == RecordKind.HARD_STATE:
            self._hard_states[group] = decode_hard_state(record.payload)
        else:
            raise ConfigurationError(
                f"the commit log has a record of kind {record.kind}, which this version does not"
                " know: it was written by a newer one"
            )

    def _begin_member_epoch(self, group: GroupId, member_epoch: MemberEpoch) -> None:
        """Discards the group's earlier records when this node joins or leaves the group.

        Each join or departure starts a new period of membership (`member_epoch`). Nothing is
        discarded if `member_epoch` is already the group's current period.
        """
        if member_epoch != self._member_epochs.get(group):
            self._member_epochs[group] = member_epoch
            self._logs.pop(group, None)
            self._hard_states.pop(group, None)

    @property
    def groups(self) -> list[GroupId]:
        """The replayed groups that no replica has claimed yet (with `take`), including groups that
        this node has left."""
        return sorted(self._logs.keys() | self._hard_states.keys() | self._member_epochs.keys())

    def member_epoch(self, group: GroupId, me: ReplicaId) -> MemberEpoch | None:
        """Returns the last period of membership of this node (`me`) in `group`.

        Returns None if the log has no records of the group.
        """
        is_known = group in self._logs or group in self._hard_states
        return self._member_epochs.get(group) or (
            MemberEpoch(member_of(me, 0)) if is_known else None
        )

    def take(self, group: GroupId) -> tuple[LogStore, HardState]:
        """Removes and returns the log and hard state of `group`, which may be empty.

        Raises CorruptionError if the beginning of the log is missing.
        """
        log = self.log_of(group)
        try:
            log.end_recovery()
        except CorruptionError as problem:
            raise CorruptionError(f"group {group}: {problem}") from None
        del self._logs[group]
        self._member_epochs.pop(group, None)
        return log, self._hard_states.pop(group, HardState())

    @property
    def first_segment(self) -> int | None:
        """The oldest commit log segment with an entry of a group that no replica has claimed yet
        (with `take`); None if there is none."""
        firsts = [log.first_segment for log in self._logs.values()]
        return min((first for first in firsts if first is not None), default=None)

    def log_of(self, group: GroupId) -> LogStore:
        """Returns the log of a group that no replica has claimed yet."""
        log = self._logs.get(group)
        if log is None:
            log = self._logs[group] = LogStore(self._cache_bytes)
        return log


@dataclass(frozen=True, slots=True)
class ReplicaFactory:
    """Creates this node's replicas from their persisted state."""

    config: RaftConfig
    engine: Engine
    reader: CommitLog
    replayed: ReplayedLogs
    random: Random
    sessions_max: int = SESSIONS_MAX
    """The session limit per partition. It must be the same on all nodes, and never change."""
    unpacked_sessions: int = SESSIONS_MAX
    """The most client sessions that all partitions together keep unpacked."""

    def create(
        self, group: GroupId, me: MemberId, voters: frozenset[MemberId], partitions: int = 1
    ) -> Replica:
        """Creates this node's replica of `group`, from its persisted log and state if it has any.

        `me` is its member id, and `voters` are the group's initial voters. The cluster's
        `partitions` get equal shares of `unpacked_sessions`. Raises CorruptionError if the state is
        quarantined or ahead of its log, or if the log has been compacted past the applied index.
        """
        check_not_quarantined(self.engine, group)
        log, hard_state = self.replayed.take(group)
        log.reader = self.reader
        state = None
        if group != META_GROUP:
            unpacked_max = self.unpacked_sessions // partitions
            state = PartitionState(self.engine, group, self.sessions_max, unpacked_max)
        generation = load_generation(self.engine, group)
        position = load_position(self.engine, group)
        drop_other_generations(self.engine, group, generation.number)
        applied = position.applied_index
        installed = Bounds(generation.index, generation.term)
        completes = log.bounds.index < applied == installed.index and not log.contains(installed)
        if completes:
            # The node crashed after switching the state to a snapshot, before switching the log.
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
    """Finds the Raft configuration as of `applied` in the log, or else uses the initial `voters`.

    Used if the applied state stores no configuration. Then either the configuration never changed,
    or an older release wrote the state and the log is complete.
    """
    changes = log.membership_entries(log.first_index(), Index(applied + 1))
    return decode_configuration(changes[-1].data) if changes else Configuration(voters)
