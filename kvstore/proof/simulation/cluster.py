"""A simulated cluster: nodes, clients and the network between them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvstore.cluster.ids import (
    META_GROUP,
    NodeId,
    ReplicaId,
)
from kvstore.cluster.partition.map import ClusterMap
from kvstore.proof.simulation.checkers.checker import Observers
from kvstore.proof.simulation.copied import CopiedNode
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.operator import Operator
from kvstore.proof.simulation.reasons import Leadership
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.machine import State
from kvstore.proof.simulation.runtime.network import Network
from kvstore.proof.simulation.runtime.rpc import SimulatedServer
from kvstore.proof.simulation.shape import PORT, Shape
from kvstore.proof.simulation.soundness import Soundness
from kvstore.storage.state.sessions import SESSIONS_MAX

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
        for link, distance_s in shape.distances_s.items():
            self.network.link(*link).distance_s = distance_s
        self.observers: Final = Observers(kernel, checkers)
        self.leadership: Final = Leadership(self)
        self._random = kernel.random("cluster")
        self.sessions_max: Final[int] = kernel.random("sessions").choice(_SESSIONS_MAX)
        """That a partition keeps."""
        self.jumps: Final[list[tuple[int, float]]] = []
        """When clocks of nodes went ahead, and by how many seconds."""
        self.map: ClusterMap | None = None
        """The newest that any node has known, whether it is up or not."""
        self.soundness: Final = Soundness(self)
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
        return [node for node in self.up if node.state is State.RUNNING]

    @property
    def up(self) -> list[SimulatedNode]:
        """Those that are up, also if they are paused."""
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
        self.soundness.follow(cluster_map)

    # What is known of it from outside

    def leader_names(self) -> list[str]:
        """The nodes that lead something but the meta group, as they believe."""
        return [
            node.name
            for node in self.up
            if any(
                replica.is_leader
                for group, replica in node.host.replicas.items()
                if group != META_GROUP
            )
        ]

    def is_removed(self, node: SimulatedNode) -> bool:
        """Whether an operator had `node` removed."""
        return (
            node.is_to_go
            and self.map is not None
            and self.map.node(NodeId(node.name)) is None
            and self.map.has_replaced(node.replica_id)
        )

    def newest_map(self) -> ClusterMap | None:
        """That any node that is up knows."""
        maps = [node.host.meta.map for node in self.up]
        return max(
            (each for each in maps if each is not None), key=lambda each: each.epoch, default=None
        )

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
