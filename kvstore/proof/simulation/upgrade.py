"""Rolling upgrades: some clusters start with nodes of an older release."""

from __future__ import annotations

from functools import partial
from typing import Final

from kvstore.cluster.levels import ELASTIC, LARGE_TRANSACTIONS, LEVEL, VERSIONED_RULES
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.config import FaultProfile, WorkerWorkloads
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import MachineState

_ALL_OLD_SHARE: Final = 0.7
"""Share of upgrade runs in which all nodes start with the older release."""
_DOWN_S: Final = (0.1, 2.0)
_GRACEFUL_SHARE: Final = 0.5
"""Share of upgrades that stop the node gracefully instead of killing it."""

_UpgradePath = tuple[int, list[tuple[int, float, float]]]
"""A node's initial feature level and its upgrades.

Each upgrade has a level and a time window, given as fractions of the fault phase.
"""
_DIRECT_PATH: Final[_UpgradePath] = (0, [(LEVEL, 0.0, 1.0)])
_MIXED_WORKLOAD_PATHS: Final[list[_UpgradePath]] = [
    (0, [(ELASTIC, 0.0, 0.15), (VERSIONED_RULES, 0.3, 0.4), (LEVEL, 0.55, 0.7)]),
    (ELASTIC, [(LEVEL, 0.2, 0.7)]),
    (VERSIONED_RULES, [(LARGE_TRANSACTIONS, 0.1, 0.3), (LEVEL, 0.5, 0.7)]),
    (LARGE_TRANSACTIONS, [(LEVEL, 0.2, 0.7)]),
    (LEVEL - 1, [(LEVEL, 0.2, 0.7)]),
]


class RollingUpgrade:
    """Chooses the nodes that start with an older release, and upgrades them one by one."""

    def __init__(self, cluster: SimulatedCluster, profile: FaultProfile) -> None:
        self._cluster = cluster
        self._random = cluster.kernel.random("upgrade")
        nodes = list(cluster.machines.values())
        self._old_nodes: list[SimulatedNode] = []
        # Users can be created only once all nodes support them.
        if self._random.random() < profile.upgrade_share and not cluster.config.has_auth:
            fewest = len(nodes) if self._random.random() < _ALL_OLD_SHARE else 1
            self._old_nodes = self._random.sample(nodes, self._random.randint(fewest, len(nodes)))
        # The mixed workload needs the change stream of level 1.
        is_mixed = profile.workers is WorkerWorkloads.MIXED
        first, self._steps = (
            self._random.choice(_MIXED_WORKLOAD_PATHS) if is_mixed else _DIRECT_PATH
        )
        for node in self._old_nodes:
            node.level = first

    def start(self) -> None:
        """Schedules the upgrades, all of which happen before the faults end."""
        for node in self._old_nodes:
            for level, start, end in self._steps:
                delay_s = self._random.uniform(start, end) * self._cluster.config.fault_phase_s
                self._cluster.kernel.schedule_after(
                    delay_s, partial(self._upgrade_node, node, level)
                )

    def _upgrade_node(self, node: SimulatedNode, level: int) -> None:
        """Stops or kills `node`, so that it restarts with the release of feature level `level`."""
        node.level = level  # takes effect on restart
        node.record("upgrade")
        is_graceful = node.state is MachineState.RUNNING and self._random.random() < _GRACEFUL_SHARE
        if is_graceful and node.is_up:  # a node that is still joining would miss the signal
            node.stop()
        elif node.state in (MachineState.RUNNING, MachineState.PAUSED):
            node.kill()
            self._cluster.kernel.schedule_after(self._random.uniform(*_DOWN_S), node.start)

    def pending(self, healthy: list[str]) -> list[str]:
        """Returns a list that names the newest feature level, if it has yet to be reached.

        The cluster is expected to reach that level only if all its nodes are in `healthy` and
        have intact data. The list is empty otherwise, and once the level is reached.
        """
        cluster_map = self._cluster.newest_map()
        quorums = self._cluster.quorums
        are_all_intact = quorums.member_names <= set(healthy) - quorums.impaired_nodes().keys()
        has_risen = cluster_map is not None and cluster_map.level == LEVEL
        return [f"level {LEVEL}"] if are_all_intact and not has_risen else []
