"""Fake nodes with only the attributes that checkers read."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from types import SimpleNamespace

from kvstore.cluster.ids import GroupId, Index, ReplicaId, Term
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.cluster.raft.progress import ProgressState
from kvstore.cluster.raft.ready import HardState, Role
from kvstore.cluster.raft.status import PeerStatus, RaftStatus
from kvstore.proof.simulation.checkers.checker import RaftState, ReplicaChange
from kvstore.server.commitlog.commit_log import LogPosition, LogRecord
from kvstore.server.replica.admission import Admission, AdmissionLimits
from kvstore.server.replica.log.log_pipeline import LogPipeline
from kvstore.server.replica.log.log_records import RecordKind, encode_hard_state
from kvstore.server.storage.state.sessions import SessionTable

GROUP = GroupId(1)
ONE, TWO, THREE = ReplicaId(1), ReplicaId(2), ReplicaId(3)
ALL_VOTERS = Configuration(frozenset({ONE, TWO, THREE}))


def entry(index: int, term: int, data: bytes = b"") -> Entry:
    return Entry(Index(index), Term(term), EntryKind.NORMAL, data)


def status(**changes: object) -> RaftStatus:
    """Returns the status of an idle leader, with `changes` applied."""
    rest = RaftStatus(
        replica=ONE,
        role=Role.LEADER,
        term=Term(1),
        vote=ONE,
        leader=ONE,
        commit=Index(0),
        applied=Index(0),
        persisted=Index(0),
        first_index=Index(1),
        last_index=Index(0),
        is_installing=False,
        is_quiet=False,
        transfer_to=None,
        uncommitted_bytes=0,
        reads_waiting=0,
        configuration=ALL_VOTERS,
        peers=(),
    )
    return replace(rest, **changes)  # type: ignore[arg-type]


def peer(match: int, **changes: object) -> PeerStatus:
    rest = PeerStatus(TWO, Index(match), 0, True, ProgressState.REPLICATE, 0, 0, None)
    return replace(rest, **changes)  # type: ignore[arg-type]


@dataclass
class FakeLog:
    stored: list[Entry] = field(default_factory=list)
    cached_bytes: int = 0
    cached_bytes_max: int = 1 << 20

    def first_index(self) -> Index:
        return Index(1)

    def last_index(self) -> Index:
        return Index(len(self.stored))

    def last_index_and_term(self) -> tuple[Index, Term]:
        return self.last_index(), self.term(self.last_index())

    def term(self, index: Index) -> Term:
        if not 0 <= index <= len(self.stored):
            raise IndexError(index)
        return self.stored[index - 1].term if index else Term(0)

    def entries(self, low: Index, high: Index, bytes_max: int) -> Sequence[Entry]:
        return self.stored[low - 1 : high - 1]


@dataclass
class FakeCore:
    role: Role = Role.FOLLOWER
    term: Term = Term(1)
    vote: ReplicaId | None = None
    commit: Index = Index(0)
    applied: Index = Index(0)
    configuration: Configuration = ALL_VOTERS
    reported_status: RaftStatus = field(default_factory=status)

    def basic_status(self) -> tuple[Role, Term, ReplicaId | None, Index, Index]:
        return self.role, self.term, self.vote, self.commit, self.applied

    def status(self) -> RaftStatus:
        return self.reported_status


@dataclass
class FakeState:
    applied_index: Index = Index(0)
    hash: int = 0
    reads: int = 0
    sessions_max: int = 2048
    loaded_sessions: SessionTable | None = None

    def fingerprint(self) -> int:
        self.reads += 1
        return self.hash


@dataclass
class FakeReplica:
    me: ReplicaId = ONE
    core: FakeCore = field(default_factory=FakeCore)
    log: FakeLog = field(default_factory=FakeLog)
    state: FakeState | None = None
    proposed: int = 0
    waiting_writes: list[object] = field(default_factory=list)
    waiting_reads: list[object] = field(default_factory=list)


class FakeCommitLog:
    """Remembers hard states, and writes nothing."""

    def __init__(self) -> None:
        self.states: dict[int, bytes] = {}

    def latest(self, group: int, kind: int) -> bytes | None:
        assert kind == RecordKind.HARD_STATE
        return self.states.get(group)

    def set_hard_state(self, term: int, vote: ReplicaId | None = None) -> None:
        self.states[GROUP] = encode_hard_state(HardState(Term(term), vote, Index(0)))

    def append(self, records: Sequence[LogRecord]) -> list[LogPosition]:
        return [LogPosition(0, 0, 0) for _ in records]


class NoWorker:
    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        raise AssertionError("nothing is written here")

    def close(self) -> None:
        pass


class FakeScrubber:
    def __init__(self) -> None:
        self.hashing = 0


class FakeHost:
    def __init__(self, replica: FakeReplica, log: FakeCommitLog) -> None:
        self.config = RaftConfig()
        self.replicas = {GROUP: replica}
        contacts = PeerContacts(ONE, (), 1)
        self.admission = Admission(ONE, contacts, AdmissionLimits(), self.config)
        worker = NoWorker()
        pipeline = LogPipeline(log, worker, lambda _pending: None, lambda _problem: None)
        self.parts = SimpleNamespace(pipeline=pipeline, scrubber=FakeScrubber())


class FakeNode:
    """A node with one replica of GROUP."""

    def __init__(self, me: ReplicaId = ONE) -> None:
        self.replica_id = me
        self.replica = FakeReplica(me)
        self.commit_log = FakeCommitLog()
        self.host = FakeHost(self.replica, self.commit_log)
        self.damaged: set[GroupId] = set()

    def is_damaged(self, group: GroupId) -> bool:
        return group in self.damaged

    @property
    def core(self) -> FakeCore:
        return self.replica.core

    @property
    def log(self) -> FakeLog:
        return self.replica.log


@dataclass
class FakeCluster:
    nodes: list[FakeNode]


def view(
    role: Role = Role.FOLLOWER,
    *,
    term: int = 1,
    vote: ReplicaId | None = None,
    commit: int = 0,
    applied: int = 0,
    last_index: int = 0,
    last_term: int = 0,
) -> RaftState:
    return RaftState(
        role, Term(term), vote, Index(commit), Index(applied), Index(last_index), Term(last_term)
    )


class ObservedReplica:
    """Builds the successive `ReplicaChange`s of one replica."""

    def __init__(self, me: ReplicaId = ONE) -> None:
        self.me = me
        self.replica = FakeReplica(me)
        self.before: RaftState | None = None

    def change(
        self,
        role: Role = Role.FOLLOWER,
        *,
        term: int = 1,
        vote: ReplicaId | None = None,
        commit: int = 0,
        applied: int = 0,
        log: Sequence[Entry] = (),
    ) -> ReplicaChange:
        """Moves the replica to this state, and returns the change. `log` is its entire log."""
        old = self.replica.log.stored
        kept = 0
        while kept < min(len(old), len(log)) and old[kept] == log[kept]:
            kept += 1
        self.replica.log.stored = list(log)
        last_term = log[-1].term if log else Term(0)
        now = RaftState(
            role, Term(term), vote, Index(commit), Index(applied), Index(len(log)), last_term
        )
        before, self.before = self.before, now
        return ReplicaChange(self.me, GROUP, self.replica, before, now, Index(kept), log[kept:])

    def restart(self) -> None:
        """Starts a new incarnation, whose first change has no previous state."""
        self.before = None
