"""Checks elections: who leads, who votes for whom, and which majorities can decide."""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.ids import GroupId, MemberId, ReplicaId, Term
from kvstore.cluster.raft.messages import (
    AppendRequest,
    HeartbeatRequest,
    SnapshotRequest,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
)
from kvstore.codec.peer.host_messages import LeadershipRequest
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
from kvstore.proof.simulation.checkers.disks import hard_state_on_disk
from kvstore.system.environment import GroupMessage

_ONLY_A_LEADER_SENDS: Final = (AppendRequest, HeartbeatRequest, SnapshotRequest, TimeoutNow)


class ElectionSafety(ReplicaChecker):
    """Checks election safety (dissertation 3.2): a term has at most one leader.

    A replica counts as leader if it has that role, or if it sends a leader's messages: it may have
    been elected and deposed between two observations.
    """

    def __init__(self) -> None:
        self._leaders: dict[tuple[GroupId, Term], MemberId] = {}

    def on_change(self, change: ReplicaChange) -> None:
        """Records a replica that has the leader role."""
        if change.now.is_leader:
            self._record_leader(change.group, change.now.term, change.member)

    def on_send(self, node: ObservedNode, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Records the senders of messages that only a leader sends."""
        for group, message in messages:
            if isinstance(message, _ONLY_A_LEADER_SENDS):
                self._record_leader(group, message.term, message.sender)
            elif isinstance(message, LeadershipRequest):
                for each, term, leader in leadership_rows(message):
                    self._record_leader(each, term, leader)

    def _record_leader(self, group: GroupId, term: Term, leader: MemberId) -> None:
        known = self._leaders.setdefault((group, term), leader)
        if known != leader:
            raise Violation(
                "election safety",
                f"replicas {known} and {leader} both lead group {group} in term {term}",
            )


class OneVotePerTerm(Checker):
    """Checks that a replica votes for one candidate per term (dissertation 3.4).

    Votes are checked in the messages that a node sends, and on its disk when it starts or crashes.
    A vote that was never sent and did not survive on disk binds nobody.
    """

    def __init__(self) -> None:
        self._votes: dict[tuple[MemberId, GroupId], dict[Term, MemberId]] = {}

    def on_send(self, node: ObservedNode, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Records the votes that the messages cast, ignoring pre-votes."""
        for group, message in messages:
            if isinstance(message, VoteRequest):
                if not message.pre_vote:
                    self._record_vote(message.sender, group, message.term, message.sender)
            elif isinstance(message, VoteResponse) and message.granted and not message.pre_vote:
                self._record_vote(message.sender, group, message.term, message.to)

    def on_start(self, node: ObservedNode) -> None:
        """Records the votes that the node finds on its disk."""
        self._record_disk_votes(node)

    def on_crash(self, node: ObservedNode) -> None:
        """Records the votes that the node leaves on its disk."""
        self._record_disk_votes(node)

    def _record_disk_votes(self, node: ObservedNode) -> None:
        for group, replica in node.host.replicas.items():
            state = hard_state_on_disk(node.commit_log, group)
            if state.vote is not None:
                self._record_vote(replica.me, group, state.term, state.vote)

    def _record_vote(
        self, voter: MemberId, group: GroupId, term: Term, candidate: MemberId
    ) -> None:
        votes = self._votes.setdefault((voter, group), {})
        known = votes.setdefault(term, candidate)
        if known != candidate:
            raise Violation(
                "one vote per term",
                f"replica {voter} votes for {known} and for {candidate} in term {term} of"
                f" group {group}",
            )


class ConfigurationOverlap(ReplicaChecker):
    """Checks that each configuration overlaps the previous one (dissertation 4.1, 4.3).

    No majority of the old configuration may be disjoint from a majority of the new one. Only
    leaders are checked: they make one change at a time, while followers may adopt several at once.
    A change is a log entry, so none goes unseen.
    """

    def __init__(self) -> None:
        self._known: dict[tuple[MemberId, GroupId], tuple[Term, JointVoters]] = {}

    def on_change(self, change: ReplicaChange) -> None:
        """Compares a leader's configuration with its previous one in the same term."""
        term = change.now.term
        if not change.now.is_leader:
            return
        key = (change.member, change.group)
        now = voters_of(change.replica)
        known_term, before = self._known.get(key, (term, now))
        self._known[key] = (term, now)
        if known_term == term and before != now and not quorums_intersect(before, now):
            raise Violation(
                "configuration overlap",
                f"{change.location}, leader of term {term}, went from {_format_voters(before)} to"
                f" {_format_voters(now)}: both can decide alone",
            )


def quorums_intersect(one: JointVoters, other: JointVoters) -> bool:
    """Returns whether every quorum of `one` intersects every quorum of `other`.

    A quorum contains a majority of each of its voter sets. So it suffices to find one set on
    each side such that all their majorities intersect.
    """
    return any(_majorities_intersect(first, second) for first in one for second in other)


def _majorities_intersect(first: frozenset[MemberId], second: frozenset[MemberId]) -> bool:
    common = len(first & second)
    # The fewest common members that a majority of each set must include.
    of_first = max(0, len(first) // 2 + 1 - (len(first) - common))
    of_second = max(0, len(second) // 2 + 1 - (len(second) - common))
    return of_first + of_second > common


def _format_voters(joint_voters: JointVoters) -> str:
    return " and ".join(str(sorted(voters)) for voters in joint_voters)
