"""Whether leaders fall for no reason: a change of leader that nothing made necessary is a fault.

Nothing did where for long all was as it is, and the leader could talk to a majority whose disks
answer within a second. Crashes, cuts, pauses, transfers and changes of members are reasons.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TYPE_CHECKING, Final

from kvstore.cluster.ids import ReplicaId, Term
from kvstore.cluster.raft.quorum import is_majority

if TYPE_CHECKING:
    from tests.raft.harness import Cluster

Reign = tuple[ReplicaId, Term]
DISK_TICKS_MAX: Final = 20
"""A second, at the pace of real nodes."""


class Reigns:
    """The leaders of one group, one after another, as seen once a tick."""

    def __init__(self, timeout_ticks: int) -> None:
        """`timeout_ticks`: how long a reason may take to bring a leader down."""
        self._timeout_ticks = timeout_ticks
        self._now = 0
        self._calm_since = 0
        self._conditions: Hashable = None
        self._leader_term: Reign | None = None
        self._reign_since = 0
        self.needless_elections: list[tuple[int, Reign, Reign | None]] = []
        """Ends of reigns that had no reason: when, whose, and who came next."""

    def disturb(self) -> None:
        """Something has happened that may bring a leader down."""
        self._calm_since = self._now

    def see(self, reign: Reign | None, conditions: Hashable, *, is_served: bool) -> None:
        """One tick passed. `conditions`: all that may be a reason when it changes. `is_served`:
        whether whoever leads can talk to a majority whose disks answer."""
        self._now += 1
        if conditions != self._conditions or not is_served:
            self._conditions = conditions
            self.disturb()
        if reign != self._leader_term:
            settled_since = self._now - self._timeout_ticks
            if (
                self._leader_term is not None
                and max(self._calm_since, self._reign_since) < settled_since
            ):
                self.needless_elections.append((self._now, self._leader_term, reign))
            self._leader_term, self._reign_since = reign, self._now

    def see_cluster(self, cluster: Cluster) -> None:
        """One tick of a whole group passed."""
        members = cluster.members.values()
        incarnations = tuple(
            (member.replica, member.incarnation, member.paused_until) for member in members
        )
        leader = cluster.leader if cluster.leaders else None
        if leader is None:
            self.see(None, (incarnations, frozenset(cluster.cuts)), is_served=True)
            return
        me = cluster.leader_id()

        def answers(voter: ReplicaId) -> bool:
            member = cluster.members.get(voter)
            links = {(me, voter), (voter, me)}
            return (
                member is not None and member.is_running(cluster.now) and not links & cluster.cuts
            )

        self.see(
            (me, leader.term),
            (incarnations, frozenset(cluster.cuts), leader.configuration),
            is_served=cluster.faults.are_mild and is_majority(leader.configuration, answers),
        )
