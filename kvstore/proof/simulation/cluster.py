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
"""The machine name for an address that belongs to no node."""
_RESTART_S_MIN: Final = 0.5
_RESTART_S_MAX: Final = 5.0
"""A process that exits is restarted after a delay, as a service manager would do."""
_SAME_NAME: Final = 0.7
_SESSIONS_MAX: Final = (2, 3, 6, SESSIONS_MAX)
"""With a low limit, partitions evict the sessions of clients."""


class Cluster:
    """The simulated nodes and their network.

    Implements `Cluster` for checkers, and `Directory` for channels.
    """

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
        """The most sessions that a partition keeps."""
        self.jumps: Final[list[tuple[int, float]]] = []
        """When node clocks jumped ahead, and by how many seconds."""
        self.map: ClusterMap | None = None
        """The newest map that any node has known, whether or not that node is still up."""
        self.soundness: Final = Soundness(self)
        self.operator: Final = Operator(self)
        self.machines: Final[dict[str, SimulatedNode]] = {}
        """All nodes that ever existed, by name."""
        self.copies: Final[dict[str, SimulatedNode]] = {}
        """The processes that run on copies of a node's data, by machine name."""
        self.owners: Final[dict[str, str]] = {}
        """The name of the machine at each address."""
        for number, (name, settings) in enumerate(shape.settings.items(), 1):
            node = SimulatedNode(self, name, ReplicaId(number), settings)
            node.rate = shape.clock_rates.get(name, 1.0)
            node.speed.latency_s_mean = shape.disk_latency_s_mean
            self.machines[name] = node
            self.owners[settings.advertised_address] = name

    @property
    def nodes(self) -> list[SimulatedNode]:
        """The nodes that are up, excluding paused ones, which are not at rest."""
        return [node for node in self.up if node.state is State.RUNNING]

    @property
    def up(self) -> list[SimulatedNode]:
        """The nodes that are up, including paused ones."""
        return [node for node in self.machines.values() if node.is_up]

    @property
    def endpoints(self) -> list[str]:
        """The addresses of all nodes that belong to the cluster."""
        return [node.original_address for node in self.machines.values() if node.is_member]

    @property
    def now_s(self) -> float:
        """The virtual time since the start of the run."""
        return self.kernel.now_ns / NS_PER_S

    def add_node(self) -> SimulatedNode:
        """Returns a new node, which joins when started. It may reuse a removed node's name."""
        removed = [
            name
            for name, node in self.machines.items()
            # Another node may have taken its address in a swap.
            if node.state is State.LOST
            and self.machine_at(node.original_address) in (name, _NOBODY)
        ]
        removed = [
            name
            for name in removed
            # The operator waits for the removal to finish before reusing the name.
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
        # Take the zone and weight of one of the initial nodes.
        settings = self._random.choice(list(self.shape.settings.values())).model_copy(
            update=changes
        )
        node = self.machines[name] = SimulatedNode(self, name, ReplicaId(0), settings)
        node.speed.latency_s_mean = self.shape.disk_latency_s_mean
        self.owners[address] = name
        return node

    def copy_node(self, original: SimulatedNode, *, is_clone: bool) -> CopiedNode:
        """Returns a second machine with the data of `original`, not yet started."""
        copy = CopiedNode(self, original, is_clone=is_clone)
        self.copies[copy.name] = copy
        if not is_clone:
            self.owners[copy.settings.advertised_address] = copy.name
        return copy

    def follow(self, cluster_map: ClusterMap | None) -> None:
        """Records a map that a node has applied, if it is the newest so far."""
        if cluster_map is None or (self.map and cluster_map.epoch <= self.map.epoch):
            return
        self.map = cluster_map
        self.soundness.follow(cluster_map)

    # The view from outside the cluster

    def leader_names(self) -> list[str]:
        """Returns the names of the nodes that believe they lead a partition."""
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
        """Returns whether the operator has removed `node`."""
        return (
            node.is_to_go
            and self.map is not None
            and self.map.node(NodeId(node.name)) is None
            and self.map.has_replaced(node.replica_id)
        )

    def newest_map(self) -> ClusterMap | None:
        """Returns the newest map among the nodes that are up."""
        maps = [node.host.meta.map for node in self.up]
        return max(
            (each for each in maps if each is not None), key=lambda each: each.epoch, default=None
        )

    def on_exit(self, node: SimulatedNode) -> None:
        """Schedules the restart of a node whose process has exited, like a service manager."""
        delay_s = self._random.uniform(_RESTART_S_MIN, _RESTART_S_MAX)
        self.kernel.after(delay_s, node.start)

    # Directory

    def machine_at(self, address: str) -> str:
        """Returns the name of the machine at `address`."""
        return self.owners.get(address, _NOBODY)

    def is_on(self, machine: str) -> bool:
        """Returns whether `machine` has power."""
        return machine == _NOBODY or (self.machines.get(machine) or self.copies[machine]).is_on

    def server_on(self, machine: str) -> SimulatedServer | None:
        """Returns the server of the process on `machine`, or None if there is none."""
        node = self.machines.get(machine) or self.copies.get(machine)
        return node.server if node is not None and node.loop is not None else None
