"""A simulated cluster: nodes, clients and the network between them."""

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
from kvstore.proof.simulation.checkers.checker import Observers
from kvstore.proof.simulation.copied import CopiedNode
from kvstore.proof.simulation.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.machine import State
from kvstore.proof.simulation.network import Network
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.operator import Operator
from kvstore.proof.simulation.reasons import Leadership
from kvstore.proof.simulation.rpc import SimulatedServer
from kvstore.proof.simulation.shape import PORT, Shape
from kvstore.replica.replica import Replica
from kvstore.storage.meta_machine import MetaMachine
from kvstore.storage.sessions import SESSIONS_MAX

_NOBODY: Final = "nobody"
"""The machine at an address that no node has."""
_RESTART_S_MIN: Final = 0.5
_RESTART_S_MAX: Final = 5.0
"""A process that ended by itself is started again after a while, as service managers do."""
_SAME_NAME: Final = 0.7
_SESSIONS_MAX: Final = (2, 3, 6, SESSIONS_MAX)
"""With few, clients are forgotten."""


class Cluster:
    """See the module. To checkers it is the `cluster`; to channels it is the Directory."""

    def __init__(self, kernel: Kernel, shape: Shape, checkers: Iterable[object]) -> None:
        self.kernel: Final = kernel
        self.shape: Final = shape
        self.network: Final = Network(kernel, shape.conditions)
        self.observers: Final = Observers(kernel, checkers)
        self.leadership: Final = Leadership(self)
        self._random = kernel.random("cluster")
        self.sessions_max: Final[int] = kernel.random("sessions").choice(_SESSIONS_MAX)
        """That a partition keeps."""
        self.jumps: Final[list[tuple[int, float]]] = []
        """When clocks of nodes went ahead, and by how many seconds."""
        self.rebuilding: Final[dict[str, ReplicaId]] = {}
        """The nodes whose data are lost or damaged, until they are rebuilt: who they were."""
        self.given_up: set[PartitionId] = set()
        """Partitions without a majority, in the end."""
        self.map: ClusterMap | None = None
        """The newest that any node has known, whether it is up or not."""
        self.electorates: list[frozenset[str]] = [frozenset(shape.settings)]
        """The nodes that may vote in the meta group now: those of the map, and before them those of
        earlier ones, until the group has followed."""
        self.operator: Final = Operator(self)
        self.machines: Final[dict[str, SimulatedNode]] = {}
        """All nodes there ever were, by name."""
        self.copies: Final[dict[str, SimulatedNode]] = {}
        """Processes with copies of their data, by machine."""
        self.owners: Final[dict[str, str]] = {}
        """The nodes that have the addresses."""
        for number, (name, settings) in enumerate(shape.settings.items(), 1):
            node = SimulatedNode(self, name, ReplicaId(number), settings)
            node.rate = shape.clock_rates.get(name, 1.0)
            node.speed.latency_s_mean = shape.disk_latency_s_mean
            self.machines[name] = node
            self.owners[settings.advertised_address] = name

    @property
    def nodes(self) -> list[SimulatedNode]:
        """Those that are up and run; one that is paused is not at rest."""
        return [node for node in self._up if node.state is State.RUNNING]

    @property
    def _up(self) -> list[SimulatedNode]:
        return [node for node in self.machines.values() if node.is_up]

    @property
    def endpoints(self) -> list[str]:
        """The addresses of all nodes that belong to the cluster."""
        return [node.home for node in self.machines.values() if node.is_member]

    @property
    def now_s(self) -> float:
        """Since the beginning."""
        return self.kernel.now_ns / NS_PER_S

    def add_node(self) -> SimulatedNode:
        """A new node, which joins when it is started. Some have the names of removed ones."""
        removed = [
            name
            for name, node in self.machines.items()
            # Another node may have taken its address in a swap.
            if node.state is State.LOST and self.machine_at(node.home) in (name, _NOBODY)
        ]
        removed = [
            name
            for name in removed
            # The operator waits for his answer before he sets up another machine.
            if self.is_removed(self.machines[name]) and name not in self.operator.doing
        ]
        name = f"n{len(self.machines) + 1}"
        if removed and self._random.random() < _SAME_NAME:
            name = self._random.choice(removed)
        address = f"{name}:{PORT}"
        changes = {
            "node_id": name,
            "listen": address,
            "initial_nodes": {},
            "join": tuple(self.endpoints),
        }
        # It has the zone and the weight of one of those that were there first.
        settings = self._random.choice(list(self.shape.settings.values())).model_copy(
            update=changes
        )
        node = self.machines[name] = SimulatedNode(self, name, ReplicaId(0), settings)
        node.speed.latency_s_mean = self.shape.disk_latency_s_mean
        self.owners[address] = name
        return node

    def copy_node(self, original: SimulatedNode, *, is_clone: bool) -> CopiedNode:
        """A second machine with the data of `original`, to be started."""
        copy = CopiedNode(self, original, is_clone=is_clone)
        self.copies[copy.name] = copy
        if not is_clone:
            self.owners[copy.settings.advertised_address] = copy.name
        return copy

    def follow(self, cluster_map: ClusterMap | None) -> None:
        """A node has applied a map."""
        if cluster_map is None or (self.map and cluster_map.epoch <= self.map.epoch):
            return
        self.map = cluster_map
        voters = frozenset(self.name_of(cluster_map, voter) for voter in cluster_map.voters)
        if voters != self.electorates[-1]:
            self.electorates.append(voters)

    def see_voters(self, meta: Replica) -> None:
        """A replica of the meta group has had a round."""
        core = meta.core
        if meta.is_leader and not core.is_changing_members and self.map is not None:
            names = {self.name_of(self.map, replica_of(each)) for each in core.configuration.voters}
            if names == self.electorates[-1]:
                self.electorates = self.electorates[-1:]

    # What is known of it from outside

    def leader_names(self) -> list[str]:
        """The nodes that lead something but the meta group, as they believe."""
        return [
            node.name
            for node in self._up
            if any(
                replica.is_leader
                for group, replica in node.host.replicas.items()
                if group != META_GROUP
            )
        ]

    def unsound(self) -> dict[str, None]:
        """The nodes without data that count: lost, damaged or not yet rebuilt."""
        for name in list(self.rebuilding):
            if self._is_rebuilt(self.machines[name]):
                del self.rebuilding[name]
                self.kernel.note("rebuilt", name)
        lost = [name for name, node in self.machines.items() if node.state is State.LOST]
        return dict.fromkeys((*lost, *self.rebuilding))

    def may_lose_another(self, name: str) -> bool:
        """Whether one more node may lose its data, so that a majority stays."""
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
        """Whether the nodes that stay keep a majority, even if all damage so far shows."""
        unsound = self.unsound()
        return not self.rebuilding or _is_majority_left(self._staying_names - {name}, unsound)

    @property
    def _staying_names(self) -> frozenset[str]:
        """The members that vote in the end, or may: those that nobody drains."""
        nodes = () if self.map is None else self.map.nodes
        staying = self.member_names - {node.node_id for node in nodes if node.is_draining}
        return frozenset(name for name in staying if not self.operator.is_about_to_drain(name))

    @property
    def needs_everybody(self) -> bool:
        """Whether users cannot be made yet: first, all nodes have to say that they know of them."""
        level = 0 if self.map is None else self.map.level
        return self.shape.is_guarded and level < ELASTIC

    @property
    def member_names(self) -> frozenset[str]:
        """The nodes of the newest map."""
        if self.map is None:
            return frozenset(self.shape.settings)
        return frozenset(node.node_id for node in self.map.nodes)

    def can_vote_without(self, gone: Container[str]) -> bool:
        """Whether majorities of the meta group are left."""
        return all(_is_majority_left(names, gone) for names in self.electorates)

    def is_removed(self, node: SimulatedNode) -> bool:
        """Whether an operator had `node` removed."""
        return (
            node.is_to_go
            and self.map is not None
            and self.map.node(NodeId(node.name)) is None
            and self.map.has_replaced(node.replica_id)
        )

    def can_do_without(self, name: str) -> bool:
        """Whether all that one more node has is on majorities of others, too."""
        cluster_map = self.newest_map()
        if cluster_map is None:
            return False
        gone = {*self.unsound(), name}
        groups = [
            [self.name_of(cluster_map, replica) for replica in replicas]
            for info in cluster_map.partitions
            for replicas in _electorates(info)
        ]
        return self.can_vote_without(gone) and all(
            _is_majority_left(names, gone) for names in groups if name in names
        )

    def can_be_rebuilt(self, name: str) -> bool:
        """Whether, in the end, majorities have all that the node has had, so that it must be."""
        cluster_map = self.newest_map()
        info = None if cluster_map is None else cluster_map.node(NodeId(name))
        if cluster_map is None or info is None or self.machines[name].state is State.LOST:
            return False
        return self.given_up.isdisjoint(cluster_map.partitions_of(info.replica))

    def expect_rebuilding(self, name: str) -> None:
        """From now on the node has no data that count, until it has a place and all data again."""
        self.machines[name].is_expendable = self.can_do_without(name)
        self.rebuilding[name] = self.machines[name].replica_id

    def do_all_know(self, name: str) -> bool:
        """Whether all other nodes know, whatever happens, by which data this one is known."""
        me = self.machines[name].replica_id
        others = [node for each, node in self.machines.items() if each != name]
        for node in others:
            engine = node.engine.after_crash()
            engine.is_watched = True
            cluster_map = MetaMachine(engine).map
            info = None if cluster_map is None else cluster_map.replica(me)
            if node.state is not State.LOST and (info is None or not info.life):
                return False
        return True

    def newest_map(self) -> ClusterMap | None:
        """That any node that is up knows."""
        maps = [node.host.meta.map for node in self._up]
        return max(
            (each for each in maps if each is not None), key=lambda each: each.epoch, default=None
        )

    @staticmethod
    def name_of(cluster_map: ClusterMap, replica: ReplicaId) -> str:
        """The node that has it."""
        info = cluster_map.replica(replica)
        return "" if info is None else info.node_id

    def _is_rebuilt(self, node: SimulatedNode) -> bool:
        """Whether a new life of `node` has its vote in all groups that the map gives it, by the
        word of their leaders."""
        cluster_map = self.newest_map()
        info = None if cluster_map is None else cluster_map.node(NodeId(node.name))
        if info is None or cluster_map is None or not node.is_up or node.is_rotten:
            return False
        if node.damage is not None and node.damage.is_in(node.engine):
            return False
        if info.replica != node.replica_id:
            return False
        was = self.rebuilding[node.name]
        if was == node.replica_id:
            return True  # what was damaged was never needed again, and is gone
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
        """Whether a group needs nobody who is gone, and `replica` votes in it, unless that is to
        leave."""
        is_settled = bool(voters) and all(cluster_map.replica(each) for each in voters)
        return is_settled and (replica in voters or replica not in wanted)

    def _voters(self, group: GroupId) -> frozenset[ReplicaId]:
        """Those of a group, by its leader; none while it is not settled."""
        led = [
            node.host.replicas[group].core
            for node in self._up
            if group in node.host.replicas and node.host.replicas[group].is_leader
        ]
        core = max(led, key=lambda each: each.term, default=None)
        if core is None or core.is_changing_members:
            return frozenset()
        return frozenset(map(replica_of, core.configuration.voters))

    def served_partitions(
        self, cluster_map: ClusterMap, healthy: Iterable[str]
    ) -> list[PartitionId]:
        """The partitions of which a majority of replicas is on `healthy` nodes that have data."""
        there = {name for name in healthy if name not in self.unsound()}

        def has_majority(replicas: Iterable[ReplicaId]) -> bool:
            found = [self.name_of(cluster_map, each) in there for each in replicas]
            return 2 * sum(found) > len(found)

        served = [
            info.partition
            for info in cluster_map.partitions
            if all(map(has_majority, _electorates(info)))
        ]
        self.given_up = {info.partition for info in cluster_map.partitions} - set(served)
        return served

    def moving(self, healthy: Iterable[str]) -> list[PartitionId]:
        """The partitions that move, though nothing keeps them from coming to an end: all that they
        move between are `healthy` and have data."""
        cluster_map = self.newest_map()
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
            if there.issuperset(self.name_of(cluster_map, each) for each in replicas)
        ]

    def on_exit(self, node: SimulatedNode) -> None:
        """A node's process has ended by itself: its service manager starts it again."""
        delay_s = self._random.uniform(_RESTART_S_MIN, _RESTART_S_MAX)
        self.kernel.after(delay_s, node.start)

    # Directory

    def machine_at(self, address: str) -> str:
        """See Directory."""
        return self.owners.get(address, _NOBODY)

    def is_on(self, machine: str) -> bool:
        """See Directory."""
        return machine == _NOBODY or (self.machines.get(machine) or self.copies[machine]).is_on

    def server_on(self, machine: str) -> SimulatedServer | None:
        """See Directory."""
        node = self.machines.get(machine) or self.copies.get(machine)
        return node.server if node is not None and node.loop is not None else None


def _is_majority_left(names: Collection[str], gone: Container[str]) -> bool:
    return 2 * sum(name not in gone for name in names) > len(names)


def _electorates(info: PartitionInfo) -> Iterator[list[ReplicaId]]:
    """Those that may vote for a partition. While it moves, its group may be the old one, the new
    one, or need majorities of both."""
    leaving = [replica_of(member) for member in info.leaving]
    yield [*info.replicas]
    yield [*info.settled, *leaving]
