"""The messages that the replicas of a group exchange.

Each message has its own type. `term` is the sender's term unless the type says otherwise. Names
follow Ongaro, "Consensus: Bridging Theory and Practice" (2014), cited as "the dissertation". Entry
payloads are opaque.

Treat messages as immutable. They are not frozen because thousands are created per second, and a
frozen dataclass takes three times as long to construct. For the same reason the most frequent types
have explicit constructors: mypyc does not compile a generated one, which is nine times slower.
"""

from dataclasses import dataclass
from enum import IntEnum, unique

from kvstore.cluster.ids import Index, MemberId, Term
from kvstore.cluster.raft.snapshot import SnapshotMeta


@unique
class EntryKind(IntEnum):
    """The type of an entry. The values are stored and sent: never renumber them."""

    NORMAL = 0
    """A state machine command. An empty payload is a no-op, such as a new leader's first entry."""
    MEMBERSHIP = 1
    """A change of the group's configuration."""


@dataclass(init=False, slots=True, unsafe_hash=True)
class Entry:
    """One entry of a group's log."""

    index: Index
    term: Term
    kind: EntryKind
    data: bytes

    def __init__(self, index: Index, term: Term, kind: EntryKind, data: bytes) -> None:
        self.index = index
        self.term = term
        self.kind = kind
        self.data = data


@dataclass(slots=True, unsafe_hash=True)
class VoteRequest:
    """Requests a vote (dissertation 3.4) or a pre-vote (9.6).

    In a pre-vote, `term` is the term that the sender would campaign in: its own plus one.
    """

    sender: MemberId
    to: MemberId
    term: Term
    last_index: Index
    last_term: Term
    pre_vote: bool = False
    handover: bool = False
    """Set in a leadership transfer (3.10), so that voters may vote despite a live leader."""


@dataclass(slots=True, unsafe_hash=True)
class VoteResponse:
    """The response to a VoteRequest. A granted pre-vote repeats the request's term."""

    sender: MemberId
    to: MemberId
    term: Term
    granted: bool
    pre_vote: bool = False
    estimate_ms: int = 0
    """The voter's estimate of the partition's clock, or 0. Only hosts set and read it."""


@dataclass(init=False, slots=True, unsafe_hash=True)
class AppendRequest:
    """Entries that follow (`prev_index`, `prev_term`), and the leader's commit index (3.5)."""

    sender: MemberId
    to: MemberId
    term: Term
    prev_index: Index
    prev_term: Term
    commit: Index
    entries: tuple[Entry, ...] = ()

    def __init__(
        self,
        sender: MemberId,
        to: MemberId,
        term: Term,
        prev_index: Index,
        prev_term: Term,
        commit: Index,
        entries: tuple[Entry, ...] = (),
    ) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.prev_index = prev_index
        self.prev_term = prev_term
        self.commit = commit
        self.entries = entries


@dataclass(init=False, slots=True, unsafe_hash=True)
class AppendResponse:
    """The response to an AppendRequest.

    If accepted, `index` is the last index known to match, and the sender has persisted it. If
    rejected, `index` is the request's `prev_index`, and (`hint_index`, `hint_term`) is the sender's
    last entry at or below it that could still match (fast backtracking, 3.5).
    """

    sender: MemberId
    to: MemberId
    term: Term
    accepted: bool
    index: Index
    hint_index: Index = Index(0)
    hint_term: Term = Term(0)

    def __init__(
        self,
        sender: MemberId,
        to: MemberId,
        term: Term,
        accepted: bool,
        index: Index,
        hint_index: Index = Index(0),
        hint_term: Term = Term(0),
    ) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.accepted = accepted
        self.index = index
        self.hint_index = hint_index
        self.hint_term = hint_term


@dataclass(init=False, slots=True, unsafe_hash=True)
class HeartbeatRequest:
    """Asserts leadership. `commit` never exceeds the receiver's match index, beyond which the
    receiver's log may still hold entries of other leaders."""

    sender: MemberId
    to: MemberId
    term: Term
    commit: Index
    check_number: int = 0
    """The leadership check that a response confirms (6.4), or 0 for none."""
    quiesce: bool = False
    """Tells the receiver to stop ticking until woken, as everything is replicated and committed."""

    def __init__(
        self,
        sender: MemberId,
        to: MemberId,
        term: Term,
        commit: Index,
        check_number: int = 0,
        quiesce: bool = False,
    ) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.commit = commit
        self.check_number = check_number
        self.quiesce = quiesce


@dataclass(init=False, slots=True, unsafe_hash=True)
class HeartbeatResponse:
    """The response to a HeartbeatRequest. It repeats the request's leadership check number."""

    sender: MemberId
    to: MemberId
    term: Term
    check_number: int = 0
    protection_us: int = 0
    """How long the sender promises not to help replace the leader (lease.py). 0 if leases are off
    or the sender's release does not have them."""

    def __init__(
        self,
        sender: MemberId,
        to: MemberId,
        term: Term,
        check_number: int = 0,
        protection_us: int = 0,
    ) -> None:
        self.sender = sender
        self.to = to
        self.term = term
        self.check_number = check_number
        self.protection_us = protection_us


@dataclass(slots=True, unsafe_hash=True)
class TimeoutNow:
    """The leader's request that the receiver start an election immediately (3.10)."""

    sender: MemberId
    to: MemberId
    term: Term


@dataclass(slots=True, unsafe_hash=True)
class SnapshotRequest:
    """Carries the applied state to a follower that needs compacted entries (5.3).

    When the core emits this message, `snapshot` describes the leader's applied state, and
    the sending host attaches exactly that state. The host may instead attach a later state
    and update `snapshot` to match. But the last entry of that state must not have a later
    term than the message, or the receiver drops the message. If the host gives up sending,
    it calls `report_snapshot_failed`.

    The receiving host passes the message to its core once the whole state has arrived. The
    host keeps the state until the core asks it to install the state (`Ready.snapshot`),
    until another snapshot arrives, or until it restarts. The follower responds with an
    accepting AppendResponse.
    """

    sender: MemberId
    to: MemberId
    term: Term
    snapshot: SnapshotMeta


Message = (
    VoteRequest
    | VoteResponse
    | AppendRequest
    | AppendResponse
    | HeartbeatRequest
    | HeartbeatResponse
    | TimeoutNow
    | SnapshotRequest
)
