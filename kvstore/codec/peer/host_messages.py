"""The messages that hosts exchange in addition to Raft's own (proto/cluster/v1/peer.proto).

Senders and receivers are members of a group, as in Raft messages. Messages that concern whole nodes
are addressed between members of the meta group.

These messages are not frozen dataclasses, for the reason given in cluster/raft/messages.py.
"""

from dataclasses import dataclass, field
from typing import Final

from kvstore.cluster.ids import Index, MemberId, Term
from kvstore.cluster.links import LinkProbe
from kvstore.cluster.raft.messages import SnapshotRequest
from kvstore.cluster.raft.read_indexes import Report
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.cluster.scrub import Outcome


@dataclass(slots=True)
class UnfitToLead:
    """Announces that the sender should not lead for now, because of its disk or its links.

    The node repeats the message while the condition lasts. It is only a hint: it may be lost or
    ignored without harm, and expires automatically when it is no longer repeated.
    """

    sender: MemberId
    to: MemberId
    accepts_entries: bool
    """Whether the sender can still store entries."""


@dataclass(slots=True)
class KeepAliveReply:
    """A keep-alive that does not ask for keep-alives in return, as all other messages do.

    It is sent when monitoring is one-way: the receiver monitors the sender, but the sender
    does not monitor the receiver (cluster/neighbors.py).
    """

    sender: MemberId
    to: MemberId


# Leadership checks. A read needs the leadership of its own group confirmed (ReadIndex, dissertation
# 6.4). But a node that leads many groups has reads for many of them in each round, and a heartbeat
# per group would cost more than the reads. So one request covers all groups.

ROW_LENGTH: Final = 4
"""The number of integers per group in a leadership check: group id, term, check number
(cluster/raft/reads.py), and the commit index, capped at what the receiver has persisted."""


@dataclass(slots=True)
class LeadershipRequest:
    """Asks whether the receiver still follows the sender in each of the listed groups and terms.

    One such message does the ReadIndex leadership check for many groups at once.
    """

    sender: MemberId
    to: MemberId
    numbers: list[int]
    """ROW_LENGTH integers for each group, concatenated."""
    member_epochs: dict[int, tuple[MemberId, MemberId]] = field(default_factory=dict)
    """The member ids of sender and receiver, by row position in `numbers`, for groups in which
    either has a nonzero member epoch. In other groups, both have the same ids as in the meta
    group."""


@dataclass(slots=True)
class LeadershipResponse:
    """The response to a LeadershipRequest. It repeats the rows of exactly those groups in which
    the responder still follows the requester."""

    sender: MemberId
    to: MemberId
    numbers: list[int]
    member_epochs: dict[int, tuple[MemberId, MemberId]] = field(default_factory=dict)
    """The member ids for rows with a nonzero member epoch. The sender is the responding member."""


# Read indexes bound the staleness of a follower. The follower notes the time of its request on its
# own clock. After receiving the request, the leader confirms its leadership and responds with an
# index that covers everything committed by then. Once the follower has applied that index, it has
# everything that was committed before it asked (docs/use/guarantees.md).


@dataclass(slots=True)
class ReadIndexRequest:
    """A replica's request to the leader for a read index."""

    sender: MemberId
    to: MemberId
    number: int
    """A 64-bit request number that the sender has never used before, even across restarts."""


@dataclass(slots=True)
class ReadIndexResponse:
    """The response to a ReadIndexRequest, which repeats the request's number."""

    sender: MemberId
    to: MemberId
    number: int
    index: Index | None
    """The read index, or None if the sender does not lead or cannot confirm that in time."""


@dataclass(slots=True)
class ReportRequest:
    """Asks a node whom it follows in each of its partitions (cluster/raft/read_indexes.py)."""

    sender: MemberId
    to: MemberId
    number: int
    """A request number that the sender has never used before, even across restarts."""


@dataclass(slots=True)
class ReportResponse:
    """The response to a ReportRequest, which repeats the request's number."""

    sender: MemberId
    to: MemberId
    number: int
    report: Report


@dataclass(slots=True)
class SnapshotChunk:
    """One chunk of the snapshot that a leader streams to a follower (codec/peer/snapshot.py)."""

    sender: MemberId
    to: MemberId
    term: Term
    """The term in which the sender leads."""
    snapshot: SnapshotMeta
    stream: int
    """Distinguishes this transfer attempt from all others."""
    sequence: int
    """The chunk's number in its stream, from 0."""
    data: bytes
    checksum: int
    """CRC32C of `data`."""
    state_hash: int | None = None
    """XXH3 of the whole stream, on its last chunk only."""

    @property
    def request(self) -> SnapshotRequest:
        """The request that is passed to the receiver's core once the whole stream has arrived."""
        return SnapshotRequest(self.sender, self.to, self.term, self.snapshot)


@dataclass(slots=True)
class SnapshotAck:
    """A follower's acknowledgement of the snapshot chunks that it has received so far."""

    sender: MemberId
    to: MemberId
    stream: int
    expected: int
    """The next sequence number expected. All earlier chunks have arrived."""
    refused: bool = False
    """Whether the receiver rejects or abandons the stream."""
    inventory: bytes = b""
    """The receiver's next inventory, if the last chunk that arrived has asked for one."""

    @property
    def term(self) -> Term:
        """Always 0, since an acknowledgement carries no term."""
        return Term(0)


@dataclass(slots=True)
class ScrubHash:
    """Reports a replica's state hash to the leader, which compares the replicas (a scrub).

    The hash is taken at the log entry that started the scrub. It is resent until answered.
    """

    sender: MemberId
    to: MemberId
    term: Term
    """The term of the mark (codec/peer/scrub.py)."""
    index: Index
    """The index of the scrub mark at which the state was hashed."""
    hash: int | None
    """The hash, or None if the state could not be read."""


@dataclass(slots=True)
class ScrubReply:
    """The leader's response to a ScrubHash, with the outcome of the comparison."""

    sender: MemberId
    to: MemberId
    term: Term
    index: Index
    outcome: Outcome
    hash: int | None
    """The hash of the majority's state, or None if there is none or it is not known yet."""
    is_suspect: bool
    """Whether the comparison found the receiver damaged or possibly damaged (cluster/scrub.py)."""


@dataclass(slots=True)
class TracedEntry:
    """Tells the receiver that a log entry belongs to a traced request.

    When the receiver has persisted the entry, it records a child span of `span`
    (server/replica/traces.py). The message is only a hint, and nodes that do not trace ignore it.
    """

    sender: MemberId
    to: MemberId
    index: Index
    term: Term
    span: bytes
    """The 16-byte trace id, followed by the 8-byte span id."""


HostMessage = (
    SnapshotChunk
    | SnapshotAck
    | ScrubHash
    | ScrubReply
    | UnfitToLead
    | KeepAliveReply
    | ReadIndexRequest
    | ReadIndexResponse
    | LeadershipRequest
    | LeadershipResponse
    | ReportRequest
    | ReportResponse
    | TracedEntry
    | LinkProbe
)
