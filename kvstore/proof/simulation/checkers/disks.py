"""Checks that whatever a replica sends, applies or commits is on disk first."""

from array import array
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from kvstore.cluster.ids import GroupId, Index, MemberId, ReplicaId, Term, replica_of
from kvstore.cluster.links import LinkProbe
from kvstore.cluster.raft.messages import AppendResponse, VoteRequest, VoteResponse
from kvstore.cluster.raft.ready import HardState
from kvstore.codec.peer.host_messages import (
    KeepAliveReply,
    LeadershipRequest,
    LeadershipResponse,
    ReadIndexRequest,
    ReadIndexResponse,
    ReportRequest,
    ReportResponse,
    UnfitToLead,
)
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import (
    Checker,
    JointVoters,
    ObservedNode,
    ReplicaChange,
    ReplicaChecker,
    leadership_rows,
    voters_of,
)
from kvstore.server.commitlog.commit_log import CommitLog, LogPosition, LogRecord
from kvstore.server.replica.log.log_pipeline import AppendLog
from kvstore.server.replica.log.log_records import RecordKind, decode_entry_heads, decode_hard_state
from kvstore.server.replica.log.log_store import LogStore
from kvstore.server.replica.replica import Replica
from kvstore.system.environment import GroupMessage, PeerMessage

# Cached: the hard state is needed for every message, but rarely changes.
_decode: Final = lru_cache(1024)(decode_hard_state)


_INVARIANT: Final = "persisted before sent"
_UNCHECKED: Final = (
    *(UnfitToLead, KeepAliveReply, LinkProbe, ReadIndexRequest, ReadIndexResponse),  # have no term
    ReportRequest,
    *(LeadershipRequest, LeadershipResponse, ReportResponse),  # have a term per group
)


def hard_state_on_disk(commit_log: CommitLog, group: GroupId) -> HardState:
    """Returns the latest hard state of `group` in `commit_log`."""
    payload = commit_log.latest(group, RecordKind.HARD_STATE)
    return HardState() if payload is None else _decode(payload)


class DiskLog:
    """The terms of one group's entries on one node's disk."""

    __slots__ = ("_first", "_terms", "me")

    def __init__(self, me: MemberId, log: LogStore) -> None:
        self.me: Final = me
        """The member that writes the log."""
        self._first = log.first_index()
        self._terms = array("Q")
        for index in range(self._first, log.last_index() + 1):
            self._terms.append(log.term(Index(index)))

    @property
    def last_index(self) -> Index:
        """The index of the last entry on disk."""
        return Index(self._first + len(self._terms) - 1)

    def term(self, index: Index) -> Term | None:
        """Returns the term at `index`, or None if there is no such entry."""
        if not self._first <= index <= self.last_index:
            return None
        return Term(self._terms[index - self._first])

    def put(self, first: Index, terms: Sequence[int]) -> None:
        """Applies an entries record, which replaces all entries from `first` on."""
        if not self._first <= first <= self.last_index + 1:  # after a snapshot
            self._first = first
        del self._terms[first - self._first :]
        self._terms.extend(terms)


class _RecordingLog:
    """Sits between a node's log pipeline and its commit log, and records what was written."""

    def __init__(self, log: AppendLog, written: list[tuple[GroupId, Index, Sequence[int]]]) -> None:
        self._log = log
        self._written = written

    def append(self, records: Sequence[LogRecord]) -> list[LogPosition]:
        """Appends `records` to the real log, and records the terms of their entries."""
        positions = self._log.append(records)
        for record in records:
            if record.kind == RecordKind.ENTRIES and record.payload:
                first, terms, _kinds = decode_entry_heads(record.payload)
                self._written.append((GroupId(record.group), first, terms))
        return positions


class DiskLogTracker(Checker):
    """Tracks which log entries each replica has on disk, even while its node is down.

    Other checkers get this information here, because the code under test may be wrong about
    it: the Raft core trusts its host, and the host trusts its own bookkeeping. This checker
    instead reads the records that the commit log actually wrote and synced.
    """

    def __init__(self) -> None:
        self._logs: dict[ReplicaId, dict[GroupId, DiskLog]] = {}
        self._seen: dict[ReplicaId, dict[GroupId, Replica]] = {}
        """The replicas last seen on each node since it started."""
        self._written: dict[ReplicaId, list[tuple[GroupId, Index, Sequence[int]]]] = {}

    def on_start(self, node: ObservedNode) -> None:
        """Begins to intercept the node's writes to its commit log."""
        me: Final = node.replica_id
        self._logs.setdefault(me, {})
        self._seen[me] = {}
        written = self._written[me] = []
        pipeline = node.host.parts.pipeline
        # Intercept the writes to the commit log, because only the log itself can be trusted.
        pipeline._log = _RecordingLog(pipeline._log, written)
        self.on_round(node)

    def on_round(self, node: ObservedNode) -> None:
        """Starts a DiskLog for each new replica, from the log that the replica loaded from disk."""
        seen, replicas = self._seen[node.replica_id], node.host.replicas
        if seen != replicas:
            self._seen[node.replica_id] = dict(replicas)
            for group, replica in replicas.items():
                if seen.get(group) is not replica:
                    self._logs[node.replica_id][group] = DiskLog(replica.me, replica.log)

    def log(self, member: MemberId, group: GroupId) -> DiskLog | None:
        """Returns the log that `member` now has on disk, or None if it has none."""
        node = replica_of(member)
        logs = self._logs.get(node)
        if logs is None:
            return None
        written = self._written[node]
        for of_group, first, terms in written:
            if of_group in logs:
                logs[of_group].put(first, terms)
        written.clear()
        found = logs.get(group)
        return None if found is None or found.me != member else found


class CommittedOnDisks(ReplicaChecker):
    """Checks that committed entries are on a majority of disks (dissertation 3.3, 10.2.1).

    A commit index is checked when it is first seen on any replica. By log matching, the entry at
    that index stands for all earlier ones.
    """

    def __init__(self, disk: DiskLogTracker) -> None:
        self._disk = disk
        self._highest: dict[GroupId, Index] = {}
        self._electorates: dict[tuple[MemberId, GroupId], JointVoters] = {}

    def on_change(self, change: ReplicaChange) -> None:
        """Checks the commit index if it is the highest seen in the group so far."""
        key = (change.member, change.group)
        now = voters_of(change.replica)
        # The replica may have begun a membership change right after the commit.
        before = self._electorates.get(key, now)
        self._electorates[key] = now
        # The core may know of commits beyond what it has handed to its log.
        commit = min(change.now.commit, change.now.last_index)
        has_yet_to_join = not now[0]
        if has_yet_to_join or commit <= self._highest.get(change.group, 0):
            return
        self._highest[change.group] = commit
        term = change.replica.log.term(commit)
        if not any(self._is_on_disks(change.group, commit, term, each) for each in (before, now)):
            raise Violation(
                "committed on disks",
                f"{change.location} knows entry {commit} of term {term} to be committed, but it is"
                f" on the disks of {sorted(self._holders(change.group, commit, term, now))} only",
            )

    def _is_on_disks(
        self, group: GroupId, index: Index, term: Term, joint_voters: JointVoters
    ) -> bool:
        holders = self._holders(group, index, term, joint_voters)
        return all(2 * len(holders & voters) > len(voters) for voters in joint_voters)

    def _holders(
        self, group: GroupId, index: Index, term: Term, joint_voters: JointVoters
    ) -> set[MemberId]:
        holders = set()
        for member in frozenset().union(*joint_voters):
            disk = self._disk.log(member, group)
            if disk is not None and disk.term(index) == term:
                holders.add(member)
        return holders


class PersistedBeforeApplied(ReplicaChecker):
    """Checks that a replica applies only entries that are on its own disk.

    Otherwise a crash could leave its state ahead of its log. By log matching, the last applied
    entry stands for all earlier ones.
    """

    def __init__(self, disk: DiskLogTracker) -> None:
        self._disk = disk

    def on_change(self, change: ReplicaChange) -> None:
        """Checks the last applied entry against the disk."""
        applied, log = change.now.applied, change.replica.log
        if change.before is None or applied == change.before.applied or applied < log.first_index():
            return
        disk = self._disk.log(change.member, change.group)
        on_disk = None if disk is None else disk.term(applied)
        if on_disk != log.term(applied):
            raise Violation(
                "persisted before applied",
                f"{change.location} applied entry {applied} of term {log.term(applied)}; on its"
                f" disk is {'nothing' if on_disk is None else f'one of term {on_disk}'} there",
            )


def _is_current_ack(message: AppendResponse, state: HardState) -> bool:
    """Returns whether `message` acknowledges entries in the term that is stored on disk."""
    return message.accepted and message.term == state.term


class PersistedBeforeSent(Checker):
    """Checks that a node sends a message only after persisting the state it relies on.

    See the dissertation, 3.8 and 10.2.1.

    | message | what must be on the sender's disk |
    | --- | --- |
    | VoteRequest or granted VoteResponse, real election | the term, and the vote |
    | VoteRequest or granted VoteResponse, pre-vote | nothing: the term has not begun |
    | accepted AppendResponse | the term, and the sender's log entries up to `index` |
    | LeadershipRequest, LeadershipResponse, ReportResponse | the term of each group |
    | UnfitToLead, KeepAliveReply, LinkProbe, ReportRequest | nothing: they concern no group |
    | ReadIndexRequest, ReadIndexResponse | nothing: other disks have what is committed |
    | all others | the term |
    """

    def __init__(self, disk: DiskLogTracker) -> None:
        self._disk = disk

    def on_send(self, node: ObservedNode, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Checks the claims of each message against the sender's disk."""
        commit_log = node.commit_log
        states: dict[GroupId, HardState] = {}
        for group, message in messages:
            if isinstance(message, (LeadershipRequest, LeadershipResponse)):
                for each, term, _ in leadership_rows(message):
                    on_disk = hard_state_on_disk(commit_log, each)
                    self._require_term(node, each, message, term, on_disk)
                continue
            if isinstance(message, ReportResponse):
                for row in message.report.allegiances:
                    on_disk = hard_state_on_disk(commit_log, row.group)
                    self._require_term(node, row.group, message, row.term, on_disk)
                continue
            state = states.get(group)
            if state is None:
                state = states[group] = hard_state_on_disk(commit_log, group)
            self._check_vote(node, group, message, state)
            if isinstance(message, AppendResponse) and _is_current_ack(message, state):
                self._check_entries(node, group, message)

    def _check_vote(
        self, node: ObservedNode, group: GroupId, message: PeerMessage, state: HardState
    ) -> None:
        if isinstance(message, _UNCHECKED):
            return
        vote: MemberId | None = None
        if isinstance(message, VoteRequest):
            if message.pre_vote:
                return
            vote = message.sender
        elif isinstance(message, VoteResponse) and message.granted:
            if message.pre_vote:
                return
            vote = message.to
        self._require_term(node, group, message, message.term, state)
        if vote is not None and message.term == state.term and state.vote != vote:
            raise Violation(
                _INVARIANT,
                f"replica {node.replica_id} sends {message} of group {group}; on its disk is a vote"
                f" for {state.vote}",
            )

    def _require_term(
        self, node: ObservedNode, group: GroupId, message: PeerMessage, term: Term, state: HardState
    ) -> None:
        if term > state.term:
            raise Violation(
                _INVARIANT,
                f"replica {node.replica_id} sends {message} of group {group}; on its disk is term"
                f" {state.term}",
            )

    def _check_entries(self, node: ObservedNode, group: GroupId, message: AppendResponse) -> None:
        disk = self._disk.log(message.sender, group)
        replica = node.host.replicas.get(group)
        index = message.index
        if disk is None or replica is None or index < replica.log.first_index():
            return
        on_disk = disk.term(index)
        if on_disk is None or on_disk != self._acknowledged_term(replica, message, on_disk):
            raise Violation(
                _INVARIANT,
                f"replica {node.replica_id} sends {message} of group {group}; on its disk is"
                f" {'nothing' if on_disk is None else f'an entry of term {on_disk}'} there",
            )

    def _acknowledged_term(self, replica: Replica, message: AppendResponse, on_disk: Term) -> Term:
        """Returns the term that the acknowledged entry had when the message was created.

        The entry is still in the log, unless a later term has overwritten it since.
        """
        if replica.core.term > message.term:
            return on_disk
        return replica.log.term(message.index)
