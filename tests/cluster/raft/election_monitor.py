"""Detects needless elections: a leader change without a cause is a bug.

A change has no cause if conditions were stable for long, and the leader could reach a majority
whose disks respond within a second. Crashes, network partitions, pauses, leadership transfers and
membership changes are causes.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import TYPE_CHECKING, Final

from kvstore.cluster.ids import ReplicaId, Term
from kvstore.cluster.raft.quorum import is_majority

if TYPE_CHECKING:
    from tests.cluster.raft.harness import Cluster

LeaderTerm = tuple[ReplicaId, Term]
DISK_TICKS_MAX: Final = 20
"""One second, at the tick rate of real nodes."""


class ElectionMonitor:
    """Samples the leader of one group once per tick and records needless elections."""

    def __init__(self, timeout_ticks: int) -> None:
        """`timeout_ticks` is how long after a cause a leader change is still expected."""
        self._timeout_ticks = timeout_ticks
        self._now = 0
        self._stable_since = 0
        self._conditions: Hashable = None
        self._leader_term: LeaderTerm | None = None
        self._leader_since = 0
        self.needless_elections: list[tuple[int, LeaderTerm, LeaderTerm | None]] = []
        """The leader changes without a cause: the tick, the old leader and the new one."""

    def disturb(self) -> None:
        """Records an event that may cause a leader change."""
        self._stable_since = self._now

    def observe(
        self, leader_term: LeaderTerm | None, conditions: Hashable, *, is_served: bool
    ) -> None:
        """Records one tick. A change of `conditions` counts as a cause for an election. `is_served`
        is whether the leader can reach a majority whose disks respond."""
        self._now += 1
        if conditions != self._conditions or not is_served:
            self._conditions = conditions
            self.disturb()
        if leader_term != self._leader_term:
            settled_since = self._now - self._timeout_ticks
            if (
                self._leader_term is not None
                and max(self._stable_since, self._leader_since) < settled_since
            ):
                self.needless_elections.append((self._now, self._leader_term, leader_term))
            self._leader_term, self._leader_since = leader_term, self._now

    def observe_cluster(self, cluster: Cluster) -> None:
        """Records one tick of a simulated cluster."""
        members = cluster.members.values()
        incarnations = tuple(
            (member.replica, member.incarnation, member.paused_until) for member in members
        )
        leader = cluster.leader if cluster.leaders else None
        if leader is None:
            self.observe(None, (incarnations, frozenset(cluster.cuts)), is_served=True)
            return
        me = cluster.leader_id()

        def answers(voter: ReplicaId) -> bool:
            member = cluster.members.get(voter)
            links = {(me, voter), (voter, me)}
            return (
                member is not None and member.is_running(cluster.now) and not links & cluster.cuts
            )

        self.observe(
            (me, leader.term),
            (incarnations, frozenset(cluster.cuts), leader.configuration),
            is_served=cluster.faults.are_mild and is_majority(leader.configuration, answers),
        )
