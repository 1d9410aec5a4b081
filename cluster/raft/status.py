"""A replica's status report, for operators and for the host."""

from dataclasses import dataclass

from kvstore.cluster.ids import Index, MemberId, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.progress import ProgressState
from kvstore.cluster.raft.ready import Role
from kvstore.cluster.raft.role.leader import Leader
from kvstore.cluster.raft.state import ReplicaState


@dataclass(slots=True, unsafe_hash=True)  # not frozen for the reason given in messages.py
class PeerStatus:
    """A follower, as its leader sees it."""

    replica: MemberId
    match: Index
    """The follower has persisted the leader's log up to this index."""
    lag: int
    """The number of entries that the follower has not acknowledged."""
    active: bool
    """Whether the follower was heard from within the minimum election timeout. Not updated while
    the group is quiescent."""
    state: ProgressState
    """The mode in which entries are sent to the follower."""
    inflight_messages: int
    inflight_bytes: int
    snapshot_index: Index | None
    """The index of the snapshot in flight to the follower, if any. If the leader compacted its log
    beyond this index, the follower would immediately need another snapshot."""


@dataclass(slots=True, unsafe_hash=True)  # not frozen for the reason given in messages.py
class RaftStatus:
    """The state of one replica at one moment."""

    replica: MemberId
    role: Role
    term: Term
    vote: MemberId | None
    leader: MemberId | None
    commit: Index
    applied: Index
    persisted: Index
    first_index: Index
    """The first index in the log. Earlier entries were compacted."""
    last_index: Index
    is_installing: bool
    """Whether a snapshot is being installed."""
    is_quiet: bool
    transfer_to: MemberId | None
    """The target of the leadership transfer in progress, if any."""
    uncommitted_bytes: int
    reads_waiting: int
    configuration: Configuration
    """The latest configuration in the log, committed or not."""
    peers: tuple[PeerStatus, ...]
    """Empty unless this replica leads."""


def status_of(state: ReplicaState, leader: Leader | None) -> RaftStatus:
    """Returns the status of the replica with `state`. `leader` is None unless it leads."""
    log = state.log
    return RaftStatus(
        replica=state.replica,
        role=state.role,
        term=state.term,
        vote=state.vote,
        leader=state.leader,
        commit=log.commit,
        applied=log.applied,
        persisted=log.persisted,
        first_index=log.first_index(),
        last_index=log.last_index,
        is_installing=log.is_installing,
        is_quiet=state.quiet,
        transfer_to=None if leader is None else leader.transfer.to,
        uncommitted_bytes=0 if leader is None else leader.uncommitted_bytes,
        reads_waiting=0 if leader is None else leader.reads.waiting,
        configuration=state.configuration,
        peers=() if leader is None else _peers(state, leader),
    )


def _peers(state: ReplicaState, leader: Leader) -> tuple[PeerStatus, ...]:
    log = state.log
    return tuple(
        [
            PeerStatus(
                replica=peer,
                match=Index(progress.match),
                lag=log.last_index - progress.match,
                active=leader.is_active(peer),
                state=progress.state,
                inflight_messages=progress.inflight_messages,
                inflight_bytes=progress.inflight_bytes,
                snapshot_index=Index(progress.snapshot_index) if progress.snapshot_index else None,
            )
            for peer, progress in leader.progress.items()
        ]
    )
