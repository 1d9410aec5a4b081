"""A simulated cluster: nodes, clients and the network between them."""

from collections.abc import Iterable
from typing import Final

from kvstore.cluster.ids import (
    ReplicaId,
)
from kvstore.proof.simulation.cluster_machines import NO_MACHINE, ClusterMachines
from kvstore.proof.simulation.config import PORT, RunConfig
from kvstore.proof.simulation.copied import CopiedNode, CopiedProcess
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.node_checks import StepDownChecker
from kvstore.proof.simulation.node_environment import NodeEnvironment
from kvstore.proof.simulation.node_process import NodeProcess
from kvstore.proof.simulation.operator import SimulatedOperator
from kvstore.proof.simulation.quorums import QuorumTracker
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.proof.simulation.runtime.machine import MachineState
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.storage.state.sessions import SESSIONS_MAX

_NAME_REUSE_SHARE: Final = 0.7
"""The probability that a new node reuses the name of a removed node, if there is one."""
_SESSIONS_MAX: Final = (2, 3, 6, SESSIONS_MAX)
"""The session limits to draw from. With a low limit, partitions evict the sessions of clients."""


class SimulatedCluster(ClusterMachines):
    """A simulated cluster, with its nodes, its operator and the checks of node behaviour."""

    def __init__(
        self,
        kernel: Kernel,
        config: RunConfig,
        checkers: Iterable[object],
        *,
        may_evict_early: bool = True,
    ) -> None:
        """With `may_evict_early`, the seed may give the partitions a low limit of sessions."""
        super().__init__(kernel, config, checkers)
        self._sessions_max = kernel.random("sessions").choice(_SESSIONS_MAX)
        # On thin links, an eviction would fail the check of service.
        if config.network.bytes_per_s or not may_evict_early:
            self._sessions_max = SESSIONS_MAX
        self.step_downs: Final = StepDownChecker(self)
        self.operator: Final = SimulatedOperator(self)
        self.quorums: Final = QuorumTracker(self, self.operator)
        for number, (name, settings) in enumerate(config.settings.items(), 1):
            node = self._new_node(name, ReplicaId(number), settings)
            node.clock_rate = config.clock_rates.get(name, 1.0)
            node.disk_speed.latency_s_mean = config.disk_latency_s_mean
            self.machines[name] = node
            self.machine_by_address[settings.advertised_address] = name

    def add_node(self) -> SimulatedNode:
        """Returns a new node, which joins when started. It may reuse a removed node's name."""
        removed = [
            name
            for name, node in self.machines.items()
            # Another node may have taken its address in a swap.
            if node.state is MachineState.LOST
            and self.machine_at(node.original_address) in (name, NO_MACHINE)
        ]
        removed = [
            name
            for name in removed
            # The operator waits for the removal to finish before reusing the name.
            if self.is_removed(self.machines[name]) and name not in self.operator.removing
        ]
        name = f"n{len(self.machines) + 1}"
        if removed and self.random.random() < _NAME_REUSE_SHARE:
            name = self.random.choice(removed)
        address = f"{name}:{PORT}"
        changes = {
            "node_id": name,
            "listen": address,
            "initial_nodes": {},
            "join": tuple(self.endpoints),
        }
        # Take the zone and weight of one of the initial nodes.
        settings = self.random.choice(list(self.config.settings.values())).model_copy(
            update=changes
        )
        node = self.machines[name] = self._new_node(name, ReplicaId(0), settings)
        node.disk_speed.latency_s_mean = self.config.disk_latency_s_mean
        self.machine_by_address[address] = name
        return node

    def copy_node(self, original: SimulatedNode, *, is_clone: bool) -> CopiedNode:
        """Returns a second machine with the data of `original`, not yet started.

        With `is_clone`, the copy advertises the original's address instead of its own.
        """
        copy = CopiedNode(self, original, is_clone=is_clone)
        copy.process = CopiedProcess(copy, self._environment_of(copy))
        self.copies[copy.name] = copy
        if not is_clone:
            self.machine_by_address[copy.settings.advertised_address] = copy.name
        return copy

    def _new_node(self, name: str, me: ReplicaId, settings: NodeSettings) -> SimulatedNode:
        node = SimulatedNode(self, name, me, settings)
        node.process = NodeProcess(node, self._environment_of(node), self, self.quorums)
        return node

    def _environment_of(self, node: SimulatedNode) -> NodeEnvironment:
        return NodeEnvironment(node, self, self.quorums, self.step_downs, self._sessions_max)
