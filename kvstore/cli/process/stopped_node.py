"""Reads the data directory of a stopped node, without changing it."""

import posixpath
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kvstore.cli.options import partition_name
from kvstore.cluster.ids import GroupId, Index
from kvstore.cluster.raft.messages import Entry
from kvstore.cluster.raft.ready import HardState
from kvstore.codec.byteslist import CodecError
from kvstore.errors import ConfigurationError, CorruptionError, KVStoreError
from kvstore.server.commitlog.commit_log import LogPosition, LogRecord
from kvstore.server.commitlog.file_names import segment_name
from kvstore.server.commitlog.log_format import FORMAT_VERSION
from kvstore.server.commitlog.survey import LogFinding, LogSurvey, LogSurveyor
from kvstore.server.node.datadir.damage_mark import read_damage
from kvstore.server.node.datadir.directory_layout import (
    ENGINE_FOLDER,
    LOCK_NAME,
    LOG_FOLDER,
    lock_holder,
)
from kvstore.server.node.datadir.identity import (
    FORMAT_NEWEST,
    IDENTITY_NAME,
    Identity,
    read_identity,
)
from kvstore.server.replica.log.log_records import (
    Bounds,
    MemberEpoch,
    RecordKind,
    decode_bounds,
    decode_entries,
    decode_hard_state,
    decode_member_epoch,
)
from kvstore.server.replica.log.log_store import LogStore
from kvstore.server.storage.engine.engine import Engine
from kvstore.server.storage.engine.read_only import ReadOnlyFileSystem, open_read_only
from kvstore.server.storage.engine.rocks_manifest import find_torn_tail
from kvstore.server.storage.state.position import check_not_quarantined, load_position

_READ_BYTES: Final = 1 << 20
"""The most bytes of entries in memory at once; a single entry may be larger."""


@dataclass(slots=True)
class GroupSurvey:
    """What a stopped node's commit log and storage engine hold of one Raft group."""

    group: GroupId
    log: LogStore = field(default_factory=lambda: LogStore(0))
    """The log that a starting node would recover from the same records."""
    hard_state: HardState = field(default_factory=HardState)
    """The last hard state in the commit log. Its commit index is only a hint."""
    records: int = 0
    other_kinds: Counter[int] = field(default_factory=Counter)
    """How many records there are of each kind that this release does not know."""
    applied_index: int | None = None
    """The last index that the engine has applied; None if unknown."""
    member_epoch: MemberEpoch | None = None
    """The map epoch at which the node last joined the group; None for an initial member."""

    def begin_member_epoch(self, member_epoch: MemberEpoch) -> None:
        """Records that this node has joined or left the group, as stated by `member_epoch`.

        If `member_epoch` differs from the current one, the log and hard state read so far are
        discarded.
        """
        if member_epoch != self.member_epoch:
            self.member_epoch, self.log, self.hard_state = member_epoch, LogStore(0), HardState()

    @property
    def name(self) -> str:
        """A partition's number, or "meta"."""
        return str(partition_name(self.group))

    @property
    def indexes(self) -> tuple[int, int] | tuple[None, None]:
        """The first and the last index in the log; both None if it is empty."""
        first, last = self.log.first_index(), self.log.last_index()
        return (first, last) if first <= last else (None, None)


class StoppedNode:
    """A read-only view of the data directory of a stopped node.

    The view needs as much memory as a starting node: 32 bytes for each record of the commit
    log.
    """

    log_format: Final = FORMAT_VERSION

    def __init__(self, path: str) -> None:
        """Opens the data directory at `path`, and reads the node's identity.

        Raises ConfigurationError if `path` is in use, not a data directory, or too new.
        """
        self._files = ReadOnlyFileSystem()
        self._log_folder = posixpath.join(path, LOG_FOLDER)
        self._surveyor = LogSurveyor(self._files, self._log_folder)
        self.path = path
        self.log = LogSurvey()
        self.groups: dict[GroupId, GroupSurvey] = {}
        self.findings: list[LogFinding] = []
        """Damage, and a torn end of the commit log."""
        self.notes: list[str] = []
        """Parts that could not be read, and why."""
        try:
            names = self._files.names_in(path)
        except FileNotFoundError, NotADirectoryError:
            names = []
        if IDENTITY_NAME not in names and LOG_FOLDER not in names:
            # `kvstore local` keeps the data directory in data/, next to the node's log.
            meant = posixpath.join(path, "data") if "data" in names else "the node's --data-dir"
            raise ConfigurationError(f"{path} is not a node's data directory: name {meant}")
        self.check_unused()
        self.identity = self._read_identity()
        self.format = FORMAT_NEWEST if self.identity is None else self.identity.format
        damage = read_damage(self._files, path)
        if damage is not None:
            self.notes.append(f"marked as damaged, and not used any more: {damage.reason}")

    def check_unused(self) -> None:
        """Raises ConfigurationError if a node is running on the data directory.

        The directory could otherwise change while it is being read.
        """
        if self._files.is_locked(posixpath.join(self.path, LOCK_NAME)):
            raise ConfigurationError(
                f"a node runs on {self.path} (process {lock_holder(self._files, self.path)}):"
                " stop it first"
            )

    def read(self) -> None:
        """Reads the commit log and the storage engine, and fills `groups`, `findings` and `notes`.

        The payloads of log entries are not kept in memory.
        """
        self.log = self._surveyor.survey(self._replay_record)
        self.findings += self.log.findings
        identity = self.identity
        is_new = identity is None or identity.replica_id is None or identity.is_log_pending
        if not self.log.segments and is_new:
            self.notes.append("there is no commit log yet")
        elif not self.log.segments:
            problem = "the commit log is gone, though the node was a member of a cluster"
            self._record_damage(self._log_folder, problem)
        self.groups = dict(sorted(self.groups.items()))
        for group in self.groups.values():
            try:
                group.log.end_recovery()
            except CorruptionError as problem:
                self._record_damage(self._log_folder, f"group {group.name}: {problem}")
        self._read_engine()

    @property
    def is_damaged(self) -> bool:
        """Whether the data are damaged, so that a node would replace them from its peers."""
        return any(finding.is_damage for finding in self.findings)

    def entries(self, log: LogStore) -> Iterator[Entry]:
        """Yields the entries of a group's log, in order."""
        log.reader = self._surveyor
        index = log.first_index()
        while index <= log.last_index():
            batch = log.entries(index, Index(log.last_index() + 1), _READ_BYTES)
            yield from batch
            index = Index(batch[-1].index + 1)

    def close(self) -> None:
        """Closes all files."""
        self._surveyor.close()

    def _record_damage(self, path: str, problem: str, byte: int = 0) -> None:
        self.findings.append(LogFinding(path, byte, problem, is_damage=True))

    def _read_identity(self) -> Identity | None:
        path = posixpath.join(self.path, IDENTITY_NAME)
        try:
            identity = read_identity(self._files, self.path)
        except CorruptionError as problem:
            self._record_damage(path, str(problem))
            return None
        if identity is None:
            self._record_damage(path, "the file is missing")
        return identity

    def _replay_record(self, record: LogRecord, position: LogPosition) -> None:
        number = GroupId(record.group)
        group = self.groups.get(number)
        if group is None:
            group = self.groups[number] = GroupSurvey(number)
        group.records += 1
        try:
            if record.kind == RecordKind.MEMBER_EPOCH:
                group.begin_member_epoch(decode_member_epoch(record.payload))
            elif not record.payload:
                pass  # left by the end of a member epoch, or by a test of the disk
            elif record.kind == RecordKind.ENTRIES:
                self._recover_entries(group, record.payload, position)
            elif record.kind == RecordKind.HARD_STATE:
                group.hard_state = decode_hard_state(record.payload)
            elif record.kind == RecordKind.BOUNDS:
                group.log.recover_bounds(decode_bounds(record.payload))
            else:
                group.other_kinds[record.kind] += 1
        except CodecError as problem:
            self._record_damage_at(position, f"an invalid record: {problem}")

    def _recover_entries(self, group: GroupSurvey, payload: bytes, position: LogPosition) -> None:
        """Adds a record of entries to the log of `group`. After a gap, the log restarts there."""
        try:
            group.log.recover(payload, position)
        except CorruptionError as problem:
            self._record_damage_at(position, f"group {group.name}: {problem}")
            first = decode_entries(payload)[0].index
            group.log.install(Bounds(Index(first - 1)))
            group.log.recover(payload, position)

    def _record_damage_at(self, position: LogPosition, problem: str) -> None:
        path = posixpath.join(self._log_folder, segment_name(position.segment))
        self._record_damage(path, problem, position.offset)

    def _read_engine(self) -> None:
        folder = posixpath.join(self.path, ENGINE_FOLDER)
        if not self._files.exists(folder):
            self.notes.append("there is no engine yet")
            return
        try:
            with open_read_only(folder) as engine:
                for group in self.groups.values():
                    self._read_state(folder, engine, group)
        except CorruptionError as problem:
            self._record_damage(folder, str(problem))
        except (KVStoreError, OSError) as problem:
            self.notes.append(f"the engine could not be read: {problem}")

    def _read_state(self, folder: str, engine: Engine, group: GroupSurvey) -> None:
        if group.member_epoch is not None and group.member_epoch.has_left:
            return  # the next start deletes what is there
        last = group.log.last_index()
        applied = group.applied_index = load_position(engine, group.group).applied_index
        state = f"group {group.name} has applied {applied} entries"
        # A damaged log has already been reported.
        if applied > last and not any(each.is_damage for each in self.log.findings):
            self._record_damage(folder, f"{state}, but its log ends at {last}")
        elif applied < group.log.bounds.index and not self.is_damaged and find_torn_tail(folder):
            self._record_damage(folder, f"{state}, but its log begins at {group.log.first_index()}")
        try:
            check_not_quarantined(engine, group.group)
        except CorruptionError as problem:
            self._record_damage(folder, str(problem))
