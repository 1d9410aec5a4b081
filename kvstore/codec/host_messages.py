"""The messages between hosts, beside those between their Raft cores (proto/cluster/v1/peer.proto).

Their senders and receivers are members of a group, as in Raft's own messages. Messages about
nodes go between members of the meta group.

These messages are not frozen dataclasses, for the reason given in cluster/raft/messages.py.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from kvstore.cluster.ids import Index, MemberId, Term
from kvstore.cluster.raft.messages import SnapshotRequest
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.cluster.scrub import Outcome


@dataclass(slots=True)
class UnfitToLead:
    """The sender should not lead for now: its disk has little room, or does not answer.

    A node repeats it while that is so. A hint: it may be lost, ends by itself when it is not heard
    any more, and does no harm if nobody heeds it.
    """

    sender: MemberId
    to: MemberId
    takes_entries: bool
    """Whether it can store what it is sent."""


# Leadership: does the sender still lead? A read needs to know that of its group alone (ReadIndex,
# dissertation 6.4). But a node that leads many groups has reads of many in each round, and a
# heartbeat for each group would cost more than the reads. So one question covers all groups.

ROW: Final = 4
"""Numbers of a group: its id, the term, the round of reads (cluster/raft/reads.py), and what is
committed and known to be persisted at the receiver."""


@dataclass(slots=True)
class LeadershipRequest:
    """Does the receiver follow the sender, in each of these groups and terms?"""

    sender: MemberId
    to: MemberId
    numbers: list[int]
    """ROW of each group, one group after another."""
    stays: dict[int, tuple[MemberId, MemberId]] = field(default_factory=dict)
    """Sender and receiver in the groups that one of them came to by a move, by the place of the
    group's row in `numbers`. In the others they have the same ids as in the meta group."""


@dataclass(slots=True)
class LeadershipResponse:
    """The rows of a LeadershipRequest for which the answer is yes, and no others."""

    sender: MemberId
    to: MemberId
    numbers: list[int]
    stays: dict[int, tuple[MemberId, MemberId]] = field(default_factory=dict)
    """As in the question; the sender is the one that was asked."""


# Points: how old may the state of a follower be? The follower notes by its own clock when it asks.
# The leader makes sure, after the question came, that it still leads, and answers with an index
# that covers whatever was committed by then. A replica that has applied so much lacks nothing that
# was committed before it asked (docs/consistency.md).


@dataclass(slots=True)
class ReadIndexRequest:
    """A replica asks the leader how much is committed now."""

    sender: MemberId
    to: MemberId
    number: int
    """The question's number: 64 bits that the sender has never used before, in any run."""


@dataclass(slots=True)
class ReadIndexResponse:
    """The answer to a ReadIndexRequest, whose number it repeats."""

    sender: MemberId
    to: MemberId
    number: int
    index: Index | None
    """None: the sender does not lead, or cannot find out in time whether it does."""


@dataclass(slots=True)
class StateChunk:
    """A piece of the applied state that `snapshot` describes (codec/state_transfer.py)."""

    sender: MemberId
    to: MemberId
    term: Term
    """The term in which the sender leads."""
    snapshot: SnapshotMeta
    stream: int
    """Tells one attempt from all others."""
    sequence: int
    """The chunk's number in its stream, from 0."""
    data: bytes
    checksum: int
    """CRC32C of `data`."""
    state_hash: int | None = None
    """XXH3 of the whole stream, on its last chunk only."""

    @property
    def request(self) -> SnapshotRequest:
        """The request that the receiver's core gets once the whole stream is there."""
        return SnapshotRequest(self.sender, self.to, self.term, self.snapshot)


@dataclass(slots=True)
class StateAck:
    """Answers each StateChunk."""

    sender: MemberId
    to: MemberId
    stream: int
    expected: int
    """All chunks below it have arrived."""
    refused: bool = False
    """The receiver does not want the stream, or no longer."""

    @property
    def term(self) -> Term:
        """It claims none."""
        return Term(0)


@dataclass(slots=True)
class ScrubHash:
    """A replica tells the leader what it has read as of a mark; again until it is answered."""

    sender: MemberId
    to: MemberId
    term: Term
    """The term of the mark (codec/scrub.py)."""
    index: Index
    """The index of the mark, as of which the state was read."""
    hash: int | None
    """None: the state could not be read."""


@dataclass(slots=True)
class ScrubReply:
    """The leader's answer to a ScrubHash, and what came of the comparison."""

    sender: MemberId
    to: MemberId
    term: Term
    index: Index
    outcome: Outcome
    hash: int | None
    """The hash of the right state, as a majority has it; None: there is none, or not yet."""
    is_named: bool
    """Whether the receiver is one of those that the outcome names."""


@dataclass(slots=True)
class TracedEntry:
    """The receiver is to tell under `span` when its disk has an entry (replica/traces.py). A hint:
    nodes that follow nothing pass over it."""

    sender: MemberId
    to: MemberId
    index: Index
    term: Term
    span: bytes
    """The id of the trace, 16 bytes, and that of the span, 8 bytes."""


HostMessage = (
    StateChunk
    | StateAck
    | ScrubHash
    | ScrubReply
    | UnfitToLead
    | ReadIndexRequest
    | ReadIndexResponse
    | LeadershipRequest
    | LeadershipResponse
    | TracedEntry
)
