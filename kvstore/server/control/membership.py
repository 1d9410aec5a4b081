"""Reconciles the membership of the groups led here with the cluster map.

cluster/partition/membership_changes.py decides each membership change. If the core refuses one,
because another change is in progress or a learner is not ready, a later tick retries it.
"""

from collections.abc import Callable, Collection
from typing import Final

import structlog

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import META_GROUP, MemberId, ReplicaId, member_of, partition_of, replica_of
from kvstore.cluster.partition.membership_changes import (
    Members,
    next_membership,
    next_meta_membership,
)
from kvstore.cluster.raft.configuration import MembershipChange
from kvstore.server.replica.host import Host
from kvstore.server.replica.replica import Replica

_log: Final = structlog.get_logger("kvstore.node")


class MembershipReconciler:
    """Proposes membership changes until each group led here matches the cluster map."""

    def __init__(
        self, host: Host, is_map_fresh: Callable[[Replica], bool] = lambda _replica: True
    ) -> None:
        """Creates a reconciler for the groups that `host` leads.

        `is_map_fresh` returns whether this node's cluster map is fresh enough for a given leader to
        act on.
        """
        self._host = host
        self._is_map_fresh = is_map_fresh

    def tick(self) -> None:
        """Proposes the next membership change for each group that differs from the cluster map.

        Call this after the host's tick.
        """
        cluster_map = self._host.meta.map
        if cluster_map is None or self._host.ticks % self._host.config.heartbeat_ticks:
            return
        for group, replica in self._host.replicas.items():
            if not replica.is_leader:
                continue
            if group == META_GROUP:
                voters = _meta_member_ids(cluster_map.voters)
                learners = _meta_member_ids(cluster_map.members) - voters
                self._reconcile(replica, voters, learners)
            else:
                members = cluster_map.partitions[partition_of(group)].members
                self._reconcile(replica, frozenset(members), frozenset())

    def _reconcile(
        self, replica: Replica, voters: frozenset[MemberId], learners: frozenset[MemberId]
    ) -> None:
        configuration = replica.core.configuration
        if configuration.voters == voters and configuration.learners == learners:
            return
        if configuration.is_joint or not self._is_map_fresh(replica):
            return
        present = Members(configuration.voters, configuration.learners)
        wanted = Members(voters, learners)
        lags = reachable_lags(self._host, replica)
        if replica.group == META_GROUP:
            step = next_meta_membership(present, wanted, lags)
        else:
            step = next_membership(present, wanted, lags, self._host.config.promotion_lag_max)
        if step is None:
            return
        try:
            self._host.change_members(replica.group, MembershipChange(step.voters, step.learners))
        except ProposalRefused:
            return
        _log.info(
            "changing the members of a group",
            group=replica.group,
            voters=sorted(map(replica_of, step.voters)),
            learners=sorted(map(replica_of, step.learners)),
        )


def reachable_lags(host: Host, replica: Replica) -> dict[MemberId, int]:
    """Returns by how many entries each reachable member lags behind the leader `replica`.

    The leader itself is included, with 0. Omits peers that need a snapshot: they may lack all the
    data, however small their lag. So may a learner that has not yet received the entry that added
    it, since a few entries may hold megabytes.
    """
    status = replica.core.status()
    learners, added_at = status.configuration.learners, replica.core.configuration_index
    return {replica.me: 0} | {
        peer.replica: peer.lag
        for peer in status.peers
        if peer.match + 1 >= status.first_index
        and (peer.replica not in learners or peer.match >= added_at)
        and not host.admission.is_silent(replica_of(peer.replica))
    }


def _meta_member_ids(replicas: Collection[ReplicaId]) -> frozenset[MemberId]:
    return frozenset(member_of(replica, 0) for replica in replicas)
