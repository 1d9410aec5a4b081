"""Manages leadership: bootstraps the cluster, balances leaders, and drains them before a stop.

The cluster map names each partition's preferred leader, the node that *should* lead it. Raft alone
decides which node does, but preferred leaders campaign first after a start.
"""

from collections.abc import Callable
from functools import cache
from typing import Final

from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    PartitionId,
    ReplicaId,
    group_of,
    partition_of,
    replica_of,
)
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import BootstrapCluster
from kvstore.cluster.partition.placement import (
    CAUGHT_UP_LAG_ENTRIES,
    TransferCandidates,
    drain_targets,
    transfers_to_preferred,
)
from kvstore.server.control.candidates import transfer_candidates, voluntary_candidates
from kvstore.server.replica.host import Host

_OUTREACHED_ROUNDS: Final = 5
"""A peer's figures are older than this node's, so a dead voter at first looks like a cut link."""
_DOUBLINGS_MAX: Final = 6
"""That wait doubles each time a group comes back, so that its leader does not flap."""


class LeaderBalancer:
    """Hands the groups that this node leads over to their preferred leaders.

    Before a shutdown, it hands them over to other nodes instead. The transfers are chosen
    by cluster/partition/placement.py. This class also proposes the first cluster map, and
    triggers elections early when the node has just started.
    """

    def __init__(self, host: Host, me: ReplicaId, bootstrap: Callable[[], ClusterMap]) -> None:
        self._host = host
        self._me = me
        self._bootstrap = bootstrap
        # Once per maximum election timeout, by when the previous transfers have settled.
        self._period_ticks = host.config.election_ticks_max
        self._start_ticks = range(0, 2 * self._period_ticks, host.config.heartbeat_ticks)
        self._draining = False
        self.is_handing_over = False
        """Whether this node is draining, and still leads a group that another could take over."""
        self._bootstrap_term = 0
        self._outreached: dict[GroupId, int] = {}
        """By group: for how many rounds of balancing another voter has reached more voters."""
        self._handovers: dict[GroupId, int] = {}
        """By group: how often this node has handed it over during the present cut."""

    def drain(self) -> None:
        """Transfers the leadership of each group that this node leads, now and at every tick."""
        self._draining = True
        self._hand_over()

    def tick(self) -> None:
        """Transfers leadership away if draining. Otherwise proposes the first cluster map if
        there is none, or periodically balances the leaders. Call this after the host's tick."""
        if self._draining:
            self._hand_over()
            return
        cluster_map = self._host.meta.map
        if cluster_map is None:
            self._propose_bootstrap()
        elif self._host.ticks % self._period_ticks == 0:
            self._balance(cluster_map)
        if self._host.ticks in self._start_ticks:
            self._expedite_elections(cluster_map)

    def _propose_bootstrap(self) -> None:
        """Proposes the first cluster map, once per term in which this node leads the meta group."""
        core = self._host.replicas[META_GROUP].core
        if self._host.replicas[META_GROUP].is_leader and self._bootstrap_term != core.term:
            self._bootstrap_term = core.term
            self._host.propose_meta(BootstrapCluster(self._bootstrap()))

    def _expedite_elections(self, cluster_map: ClusterMap | None) -> None:
        """Campaigns early in the leaderless groups for which this node is the preferred leader.

        Called soon after the node starts. If the whole cluster has just started, this saves an
        election timeout and later leadership transfers. The campaign is not disruptive, because
        replicas refuse the pre-vote if they hear from a leader or have a longer log. It is
        repeated until the other nodes have created the new groups too.
        """
        for group, replica in self._host.replicas.items():
            if replica.core.leader is not None:
                continue
            if group == META_GROUP:
                preferred = min(map(replica_of, replica.voters), default=None)
            elif cluster_map is not None:
                preferred = cluster_map.replicas_of(partition_of(group))[0]
            else:
                continue
            if preferred == self._me:
                self._host.expedite_election(group)

    def _balance(self, cluster_map: ClusterMap) -> None:
        """Transfers each group to its preferred leader, unless that node reaches fewer voters.

        A voter that is cut off from its leader gets no entries. So a group goes to any voter that
        has for some time reached more voters than this node, unless the operator has gathered the
        leaders.
        """
        host = self._host
        count_cuts = cache(host.links.count_cuts)
        before, self._outreached = self._outreached, {}
        leads: dict[PartitionId, TransferCandidates] = {}
        held = cluster_map.partitions_of(self._me)
        preferred_here = {each for each in held if cluster_map.replicas_of(each)[0] == self._me}
        for group, replica in host.replicas.items():
            if not replica.is_leader:
                continue
            cuts = {} if cluster_map.gathered_on else count_cuts(replica.voters)
            own = cuts.get(self._me, 0)
            if not own:
                self._handovers.pop(group, None)
                if group == META_GROUP or partition_of(group) in preferred_here:
                    continue
            candidates = voluntary_candidates(host, replica)
            ready = [
                peer
                for peer in candidates.caught_up(CAUGHT_UP_LAG_ENTRIES)
                if cuts.get(peer, own) <= own and not host.flap_damping.must_wait(peer)
            ]
            if better := [peer for peer in ready if cuts.get(peer, own) < own]:
                self._outreached[group] = before.get(group, 0) + 1
            handovers = self._handovers.get(group, 0)
            if self._outreached.get(group, 0) >= _OUTREACHED_ROUNDS << handovers:
                self._handovers[group] = min(handovers + 1, _DOUBLINGS_MAX)
                host.transfer_leadership(group, min(better, key=cuts.__getitem__))
            elif group != META_GROUP:
                lags = {peer: candidates.lags[peer] for peer in ready}
                leads[partition_of(group)] = TransferCandidates(lags)
        for partition, to in transfers_to_preferred(cluster_map, self._me, leads):
            host.transfer_leadership(group_of(partition), to)

    def _hand_over(self) -> None:
        host = self._host
        # The peers count this node as alive for an election timeout after its exit. Without this
        # announcement, they would return its partitions to it, and hold their writes meanwhile.
        # It also keeps two draining nodes from passing a group back and forth.
        host.declare_unfit()
        leads = {
            group: transfer_candidates(host, replica)
            for group, replica in host.replicas.items()
            if replica.is_leader
        }
        targets = drain_targets(self._me, leads)
        self.is_handing_over = bool(targets)
        for group, to in targets:
            host.transfer_leadership(group, to)


def applied_map(host: Host) -> ClusterMap | None:
    """Returns the cluster map if this node has applied the meta group's whole log, or None.

    If this node leads the meta group, the returned map is the newest in the cluster: the
    node has applied an entry of its own term, and no proposal is in flight.
    """
    core = host.replicas[META_GROUP].core
    return host.meta.map if core.applied >= core.last_index else None
