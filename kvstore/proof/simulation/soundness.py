"""Tracks which nodes have intact data and which majorities remain."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator
from typing import Final

from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    NodeId,
    PartitionId,
    ReplicaId,
    group_of,
    replica_of,
)
from kvstore.cluster.levels import ELASTIC
from kvstore.cluster.partition.map import ClusterMap, PartitionInfo
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.operator import Operator
from kvstore.proof.simulation.roster import Roster
from kvstore.proof.simulation.runtime.machine import State
from kvstore.replica.replica import Replica
from kvstore.storage.apply.meta_machine import MetaMachine


class Soundness:
    """Tracks which nodes have intact data, and which Raft groups still have a quorum.

    The simulation uses this to decide which faults are allowed, and what must recover afterwards.
    """

    def __init__(self, cluster: Roster, operator: Operator) -> None:
        self._operator = operator
        self._cluster = cluster
        self.rebuilding: Final[dict[str, ReplicaId]] = {}
        """The nodes with lost or damaged data and their old replica ids, until they are rebuilt."""
        self.given_up: set[PartitionId] = set()
        """The partitions that have no majority after the faults have ended."""
        self.electorates: list[frozenset[str]] = [frozenset(cluster.shape.settings)]
        """The possible sets of voters of the meta group.

        The last set comes from the newest map. Earlier sets stay until the group has adopted the
        last.
        """

    def follow(self, cluster_map: ClusterMap) -> None:
        """Records the meta group's voters in a newer cluster map."""
        voters = frozenset(_name_of(cluster_map, voter) for voter in cluster_map.voters)
        if voters != self.electorates[-1]:
            self.electorates.append(voters)

    def see_voters(self, meta: Replica) -> None:
        """Forgets the meta group's earlier voter sets, once its leader has adopted the newest."""
        core = meta.core
        if meta.is_leader and not core.is_changing_members and self._cluster.map is not None:
            names = {
                _name_of(self._cluster.map, replica_of(each)) for each in core.configuration.voters
            }
            if names == self.electorates[-1]:
                self.electorates = self.electorates[-1:]

    def unsound(self) -> dict[str, None]:
        """Returns the nodes without intact data: lost, damaged or not yet rebuilt."""
        for name in list(self.rebuilding):
            if self._is_rebuilt(self._cluster.machines[name]):
                del self.rebuilding[name]
                self._cluster.kernel.note("rebuilt", name)
        lost = [name for name, node in self._cluster.machines.items() if node.state is State.LOST]
        return dict.fromkeys((*lost, *self.rebuilding))

    def may_lose_another(self, name: str) -> bool:
        """Returns whether a majority remains if node `name` loses its data too."""
        unsound = self.unsound()
        gone = {*unsound, name}
        return (
            not self.needs_everybody
            and name not in unsound
            and name in self.member_names
            and _is_majority_left(self.member_names, gone)
            and _is_majority_left(self._staying_names, gone)
            and self.can_vote_without(gone)
        )

    def may_drain(self, name: str) -> bool:
        """Returns whether node `name` may be drained without endangering the majority.

        The remaining nodes must keep a majority even if all damaged nodes stop.
        """
        unsound = self.unsound()
        return not self.rebuilding or _is_majority_left(self._staying_names - {name}, unsound)

    @property
    def _staying_names(self) -> frozenset[str]:
        """The members that are not being drained, and so may be voters in the end."""
        nodes = () if self._cluster.map is None else self._cluster.map.nodes
        staying = self.member_names - {node.node_id for node in nodes if node.is_draining}
        return frozenset(name for name in staying if not self._operator.is_about_to_drain(name))

    @property
    def needs_everybody(self) -> bool:
        """Whether the run cannot spare any node yet.

        With auth on, users can be created only after every node has announced its feature level.
        """
        level = 0 if self._cluster.map is None else self._cluster.map.level
        return self._cluster.shape.is_guarded and level < ELASTIC

    @property
    def member_names(self) -> frozenset[str]:
        """The nodes of the newest cluster map."""
        if self._cluster.map is None:
            return frozenset(self._cluster.shape.settings)
        return frozenset(node.node_id for node in self._cluster.map.nodes)

    def can_vote_without(self, gone: Container[str]) -> bool:
        """Returns whether the meta group keeps its majorities without the nodes in `gone`."""
        return all(_is_majority_left(names, gone) for names in self.electorates)

    def can_do_without(self, name: str) -> bool:
        """Returns whether every group of node `name` keeps a majority without it."""
        cluster_map = self._cluster.newest_map()
        if cluster_map is None:
            return False
        gone = {*self.unsound(), name}
        groups = [
            [_name_of(cluster_map, replica) for replica in replicas]
            for info in cluster_map.partitions
            for replicas in _electorates(info)
        ]
        return self.can_vote_without(gone) and all(
            _is_majority_left(names, gone) for names in groups if name in names
        )

    def can_be_rebuilt(self, name: str) -> bool:
        """Returns whether the node can get its data back: all its partitions have a majority."""
        cluster_map = self._cluster.newest_map()
        info = None if cluster_map is None else cluster_map.node(NodeId(name))
        if cluster_map is None or info is None or self._cluster.machines[name].state is State.LOST:
            return False
        return self.given_up.isdisjoint(cluster_map.partitions_of(info.replica))

    def is_held_up(self, name: str) -> bool:
        """Returns whether a stuck partition move delays the rebuilding of node `name`.

        That is so if the node's old replica id is still a voter in a partition that is moving to a
        node that is down. The planner cancels such a move only once it declares the target node
        silent.
        """
        cluster_map = self._cluster.newest_map()
        if cluster_map is None:
            return False
        up = {node.replica_id for node in self._cluster.up}
        return any(
            self.rebuilding[name] in self._voters(group_of(info.partition))
            for info in cluster_map.partitions
            if info.coming and replica_of(info.coming) not in up
        )

    def expect_rebuilding(self, name: str) -> None:
        """Marks the node's data as unsound until the node has rejoined and is fully rebuilt."""
        self._cluster.machines[name].is_expendable = self.can_do_without(name)
        self.rebuilding[name] = self._cluster.machines[name].replica_id

    def do_all_know(self, name: str) -> bool:
        """Returns whether all other nodes have durably recorded the incarnation of node `name`."""
        me = self._cluster.machines[name].replica_id
        others = [node for each, node in self._cluster.machines.items() if each != name]
        for node in others:
            engine = node.engine.after_crash()
            engine.is_watched = True
            cluster_map = MetaMachine(engine).map
            info = None if cluster_map is None else cluster_map.replica(me)
            if node.state is not State.LOST and (info is None or not info.incarnation):
                return False
        return True

    def _is_rebuilt(self, node: SimulatedNode) -> bool:
        """Returns whether `node` has intact data again, and is a voter in all its groups.

        The leader of each group is asked for its voters.
        """
        cluster_map = self._cluster.newest_map()
        info = None if cluster_map is None else cluster_map.node(NodeId(node.name))
        if info is None or cluster_map is None or not node.is_up or node.is_rotten:
            return False
        if node.damage is not None and node.damage.is_in(node.engine):
            return False
        if info.replica != node.replica_id:
            return False
        was = self.rebuilding[node.name]
        if was == node.replica_id:
            return True  # the damaged data was never needed again, and is gone
        groups = {
            group_of(each.partition): each.replicas
            for each in cluster_map.partitions
            if each.partition not in self.given_up
        } | {META_GROUP: cluster_map.voters}
        return all(
            self._has_replaced(cluster_map, self._voters(group), info.replica, replicas)
            for group, replicas in groups.items()
        )

    @staticmethod
    def _has_replaced(
        cluster_map: ClusterMap,
        voters: frozenset[ReplicaId],
        replica: ReplicaId,
        wanted: Iterable[ReplicaId],
    ) -> bool:
        """Returns whether a group has finished replacing a rebuilt node's old replica by `replica`.

        All `voters` must be in the cluster map, and must include `replica` if it is in `wanted`.
        """
        is_settled = bool(voters) and all(cluster_map.replica(each) for each in voters)
        return is_settled and (replica in voters or replica not in wanted)

    def _voters(self, group: GroupId) -> frozenset[ReplicaId]:
        """Returns a group's voters according to its leader; none during a membership change."""
        led = [
            node.host.replicas[group].core
            for node in self._cluster.up
            if group in node.host.replicas and node.host.replicas[group].is_leader
        ]
        core = max(led, key=lambda each: each.term, default=None)
        if core is None or core.is_changing_members:
            return frozenset()
        return frozenset(map(replica_of, core.configuration.voters))

    def served_partitions(
        self, cluster_map: ClusterMap, healthy: Iterable[str]
    ) -> list[PartitionId]:
        """Returns the partitions that have a majority on `healthy` nodes with intact data.

        Records the other partitions in `unavailable_partitions`.
        """
        there = {name for name in healthy if name not in self.unsound()}

        def has_majority(replicas: Iterable[ReplicaId]) -> bool:
            found = [_name_of(cluster_map, each) in there for each in replicas]
            return 2 * sum(found) > len(found)

        served = [
            info.partition
            for info in cluster_map.partitions
            if all(map(has_majority, _electorates(info)))
        ]
        self.given_up = {info.partition for info in cluster_map.partitions} - set(served)
        return served

    def moving(self, healthy: Iterable[str]) -> list[PartitionId]:
        """Returns the partitions that are still moving, although all nodes involved are intact."""
        cluster_map = self._cluster.newest_map()
        if cluster_map is None:
            return []
        there = set(healthy) - self.unsound().keys()
        holders = {
            info.partition: tuple(map(replica_of, info.holders))
            for info in cluster_map.partitions
            if info.is_moving and info.partition not in self.given_up
        }
        return [
            partition
            for partition, replicas in holders.items()
            if there.issuperset(_name_of(cluster_map, each) for each in replicas)
        ]


def _name_of(cluster_map: ClusterMap, replica: ReplicaId) -> str:
    """Returns the name of the node with this replica id, or "" if there is none."""
    info = cluster_map.replica(replica)
    return "" if info is None else info.node_id


def _is_majority_left(names: Collection[str], gone: Container[str]) -> bool:
    return 2 * sum(name not in gone for name in names) > len(names)


def _electorates(info: PartitionInfo) -> Iterator[list[ReplicaId]]:
    """Yields the possible sets of voters of a partition.

    During a move, its group may need a majority of the old set, of the new set, or of both.
    """
    leaving = [replica_of(member) for member in info.leaving]
    yield [*info.replicas]
    yield [*info.settled, *leaving]
