"""Elections: who may lead, who votes for whom, and which majorities can decide."""

from __future__ import annotations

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
from kvstore.codec.host_messages import LeadershipRequest
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import (
    Change,
    Checker,
    Electorate,
    Node,
    ReplicaChecker,
    electorate,
    rows_of,
)
from kvstore.proof.simulation.checkers.disks import hard_state_on_disk
from kvstore.system.environment import GroupMessage

_ONLY_A_LEADER_SENDS: Final = (AppendRequest, HeartbeatRequest, SnapshotRequest, TimeoutNow)


class ElectionSafety(ReplicaChecker):
    """Election safety (dissertation 3.2): a term has one leader at most.

    A leader is one that takes itself for it, and one that speaks as one: it may have been elected
    and deposed between two looks.
    """

    def __init__(self) -> None:
        self._leaders: dict[tuple[GroupId, Term], MemberId] = {}

    def on_change(self, change: Change) -> None:
        """See ReplicaChecker."""
        if change.now.is_leader:
            self._claim(change.group, change.now.term, change.node)

    def on_send(self, node: Node, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """See Checker."""
        for group, message in messages:
            if isinstance(message, _ONLY_A_LEADER_SENDS):
                self._claim(group, message.term, message.sender)
            elif isinstance(message, LeadershipRequest):
                for each, term, leader in rows_of(message):
                    self._claim(each, term, leader)

    def _claim(self, group: GroupId, term: Term, leader: MemberId) -> None:
        known = self._leaders.setdefault((group, term), leader)
        if known != leader:
            raise Violation(
                "election safety",
                f"replicas {known} and {leader} both lead group {group} in term {term}",
            )


class OneVotePerTerm(Checker):
    """A replica votes for one candidate in a term (dissertation 3.4): in what it sends, and on
    disk.

    What is on disk is looked at when a vote is sent and when a life ends: a vote that never came to
    that binds nobody but by what follows it there.
    """

    def __init__(self) -> None:
        self._votes: dict[tuple[MemberId, GroupId], dict[Term, MemberId]] = {}

    def on_send(self, node: Node, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """See Checker."""
        for group, message in messages:
            if isinstance(message, VoteRequest):
                if not message.pre_vote:
                    self._cast(message.sender, group, message.term, message.sender)
            elif isinstance(message, VoteResponse) and message.granted and not message.pre_vote:
                self._cast(message.sender, group, message.term, message.to)

    def on_start(self, node: Node) -> None:
        """See Checker."""
        self._look_at_disk(node)

    def on_crash(self, node: Node) -> None:
        """See Checker."""
        self._look_at_disk(node)

    def _look_at_disk(self, node: Node) -> None:
        for group, replica in node.host.replicas.items():
            state = hard_state_on_disk(node.commit_log, group)
            if state.vote is not None:
                self._cast(replica.me, group, state.term, state.vote)

    def _cast(self, voter: MemberId, group: GroupId, term: Term, candidate: MemberId) -> None:
        votes = self._votes.setdefault((voter, group), {})
        known = votes.setdefault(term, candidate)
        if known != candidate:
            raise Violation(
                "one vote per term",
                f"replica {voter} votes for {known} and for {candidate} in term {term} of"
                f" group {group}",
            )


class ConfigurationOverlap(ReplicaChecker):
    """Each configuration overlaps the one before it (dissertation 4.1, 4.3): no majority of the old
    one and majority of the new one can be disjoint.

    Followers may take over several changes at once; the leader that makes them goes one at a time.
    So it is leaders that are watched.

    A change of configuration is an entry, so it never goes unseen.
    """

    def __init__(self) -> None:
        self._known: dict[tuple[MemberId, GroupId], tuple[Term, Electorate]] = {}

    def on_change(self, change: Change) -> None:
        """See ReplicaChecker."""
        term = change.now.term
        if not change.now.is_leader:
            return
        key = (change.node, change.group)
        now = electorate(change.replica)
        known_term, before = self._known.get(key, (term, now))
        self._known[key] = (term, now)
        if known_term == term and before != now and not do_overlap(before, now):
            raise Violation(
                "configuration overlap",
                f"{change.place}, leader of term {term}, went from {_text(before)} to"
                f" {_text(now)}: both can decide alone",
            )


def do_overlap(one: Electorate, other: Electorate) -> bool:
    """Whether every quorum of `one` meets every quorum of `other`.

    A quorum has a majority of each of its electorate's sets; so it is enough that there are two
    sets, one of each, all of whose majorities meet.
    """
    return any(_majorities_meet(first, second) for first in one for second in other)


def _majorities_meet(first: frozenset[MemberId], second: frozenset[MemberId]) -> bool:
    common = len(first & second)
    # The fewest of the common ones that a majority of each can do with.
    of_first = max(0, len(first) // 2 + 1 - (len(first) - common))
    of_second = max(0, len(second) // 2 + 1 - (len(second) - common))
    return of_first + of_second > common


def _text(electors: Electorate) -> str:
    return " and ".join(str(sorted(voters)) for voters in electors)
