"""Checks that a replica's term, commit index, applied index and match indexes never decrease.

While a node runs, none of them may decrease, and its vote within a term must not change. After
a crash, the term must not fall below the term on disk, and a vote on disk must not change. The
applied index may fall back to what the engine had flushed, and the commit index to what the log
last recorded, because the replica catches up on both after the restart.
"""

from typing import Final

from kvstore.cluster.ids import GroupId, Index, MemberId, Term
from kvstore.cluster.raft.ready import HardState
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.checkers.checker import ObservedNode, ReplicaChange, ReplicaChecker
from kvstore.proof.simulation.checkers.disks import hard_state_on_disk

_INVARIANT: Final = "no way back"


class Monotonicity(ReplicaChecker):
    """Checks that a replica's term, vote and indexes never go backwards."""

    def __init__(self) -> None:
        self._durable: dict[tuple[MemberId, GroupId], HardState] = {}
        """The hard state that was on disk when the node crashed."""
        self._matches: dict[tuple[GroupId, MemberId], tuple[Term, dict[MemberId, Index]]] = {}
        """By group and leader: the term, and the last seen match index of each follower.

        A follower that leaves the group and returns starts afresh.
        """

    def on_crash(self, node: ObservedNode) -> None:
        """Records the hard states on the node's disk."""
        for group, replica in node.host.replicas.items():
            self._durable[replica.me, group] = hard_state_on_disk(node.commit_log, group)

    def on_change(self, change: ReplicaChange) -> None:
        """Compares the replica with its last observed state or, after a crash, with its disk."""
        before, now = change.before, change.now
        if before is None:
            self._check_after_restart(change)
        else:
            for name, was, is_ in (
                ("term", before.term, now.term),
                ("commit", before.commit, now.commit),
                ("applied", before.applied, now.applied),
            ):
                if is_ < was:
                    raise Violation(
                        _INVARIANT, f"{change.location}: {name} went from {was} to {is_}"
                    )
            if now.term == before.term and before.vote not in (None, now.vote):
                raise Violation(
                    _INVARIANT,
                    f"{change.location}: its vote in term {now.term} went from {before.vote} to"
                    f" {now.vote}",
                )
        if now.is_leader:
            self._check_matches(change)

    def _check_after_restart(self, change: ReplicaChange) -> None:
        durable = self._durable.pop((change.member, change.group), None)
        now = change.now
        if durable is None:
            return
        if now.term < durable.term:
            raise Violation(
                _INVARIANT,
                f"{change.location} had term {durable.term} on disk, and begins again in"
                f" {now.term}",
            )
        if now.term == durable.term and durable.vote not in (None, now.vote):
            raise Violation(
                _INVARIANT,
                f"{change.location} had its vote for {durable.vote} in term {now.term} on disk, and"
                f" begins again with {now.vote}",
            )

    def _check_matches(self, change: ReplicaChange) -> None:
        term, key = change.now.term, (change.group, change.member)
        known_term, known = self._matches.get(key, (term, {}))
        now = {peer.replica: peer.match for peer in change.status.peers}
        self._matches[key] = term, now
        for peer, match in now.items():
            if known_term == term and match < known.get(peer, 0):
                raise Violation(
                    _INVARIANT,
                    f"{change.location}, leader of term {term}: the match index of {peer} went from"
                    f" {known[peer]} to {match}",
                )
