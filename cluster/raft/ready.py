"""The numbered bundle of work that `Raft.ready()` returns to the host."""

from dataclasses import dataclass
from enum import IntEnum, unique

from kvstore.cluster.ids import Index, MemberId, Term
from kvstore.cluster.raft.messages import Entry, Message
from kvstore.cluster.raft.snapshot import SnapshotMeta


@unique
class Role(IntEnum):
    """A replica's role in its term (dissertation 3.3; pre-candidate: 9.6)."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


@dataclass(init=False, slots=True, unsafe_hash=True)  # for speed, as explained in messages.py
class HardState:
    """The state that must survive a restart (dissertation figure 3.1). `commit` may be stale."""

    term: Term = Term(0)
    vote: MemberId | None = None
    commit: Index = Index(0)

    def __init__(
        self, term: Term = Term(0), vote: MemberId | None = None, commit: Index = Index(0)
    ) -> None:
        self.term = term
        self.vote = vote
        self.commit = commit


@dataclass(init=False, slots=True, unsafe_hash=True)  # likewise
class ReadState:
    """A confirmed read: the reads of `context` may be served once `index` is applied (6.4)."""

    context: int
    index: Index

    def __init__(self, context: int, index: Index) -> None:
        self.context = context
        self.index = index


@dataclass(init=False, slots=True)  # likewise
class Ready:
    """A bundle of work for the host. The order of the fields is the order in which they take
    effect.

    Several `Ready` bundles may be in progress at once. They are numbered consecutively.
    """

    number: int
    """Passed to `on_persisted` once `hard_state` and `entries` are on stable storage. Calls must be
    in order, and each call also covers all lower numbers."""

    snapshot: SnapshotMeta | None
    """A snapshot to install, or None.

    The state that came with the SnapshotRequest replaces the applied state, and the log is emptied.
    `LogStorage` must reflect this before the core is called again (first_index is index + 1, and
    the term at index is known); `entries` follow the snapshot. Log, state and `hard_state` must
    change atomically on stable storage. Unapplied committed entries of earlier bundles are covered
    by the snapshot, and dropped. Until `on_persisted(number)` reports the installation, no
    committed entries are handed out and the replica does not campaign.
    """

    entries: tuple[Entry, ...]
    """Entries to persist. They replace any entries at or after their indexes, and must be visible
    through `LogStorage` before the core is called again."""

    hard_state: HardState | None
    """The state to persist atomically with `entries`, or None if unchanged. A change of `commit`
    alone may be skipped or delayed."""

    must_sync: bool
    """Whether the write must be synced, because there are entries, a snapshot, or a new term or
    vote. A change of `commit` alone may be lost."""

    messages: tuple[Message, ...]
    """Messages that may be sent immediately, as they claim nothing that is not yet persisted. A
    SnapshotRequest refers to the state before this bundle's `committed` entries are applied."""

    messages_after_persist: tuple[Message, ...]
    """Votes, acknowledgements and other messages that may be sent only after this and all earlier
    bundles are persisted and their snapshots installed."""

    committed: tuple[Entry, ...]
    """Entries to apply in order, exactly once, and to report with `on_applied`. All are persisted
    locally. The next bundle continues after them even if they have not been reported yet. A
    MEMBERSHIP entry changes no data, but its configuration must be stored with the state,
    atomically with the applied index: the core needs it on restart, and snapshots carry it."""

    read_states: tuple[ReadState, ...]
    """Reads for which leadership was confirmed. Pending reads are dropped silently when leadership
    is lost, so the host must fail them when `role` is no longer LEADER or `term` changes (6.4)."""

    role: Role
    term: Term
    leader: MemberId | None
    """The leader of `term`, if known."""

    def __init__(
        self,
        number: int,
        snapshot: SnapshotMeta | None,
        entries: tuple[Entry, ...],
        hard_state: HardState | None,
        must_sync: bool,
        messages: tuple[Message, ...],
        messages_after_persist: tuple[Message, ...],
        committed: tuple[Entry, ...],
        read_states: tuple[ReadState, ...],
        role: Role,
        term: Term,
        leader: MemberId | None,
    ) -> None:
        self.number = number
        self.snapshot = snapshot
        self.entries = entries
        self.hard_state = hard_state
        self.must_sync = must_sync
        self.messages = messages
        self.messages_after_persist = messages_after_persist
        self.committed = committed
        self.read_states = read_states
        self.role = role
        self.term = term
        self.leader = leader
