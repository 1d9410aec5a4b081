"""Some clusters begin with nodes of an older release, which are replaced one by one."""

from __future__ import annotations

from functools import partial
from typing import Final

from kvstore.cluster.levels import LEVEL
from kvstore.proof.simulation.cluster import Cluster
from kvstore.proof.simulation.machine import State
from kvstore.proof.simulation.node import SimulatedNode

_SHARE: Final = 0.3
"""The share of seeds that begin with older nodes."""
_ALL: Final = 0.7
"""Share of those in which no node is new in the beginning."""
_DOWN_S: Final = (0.1, 2.0)
_POLITE: Final = 0.5


class Upgrade:
    """See the module."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.kernel.random("upgrade")
        nodes = list(cluster.machines.values())
        self._older: list[SimulatedNode] = []
        # Users can be made when all nodes know of them.
        if self._random.random() < _SHARE and not cluster.shape.is_guarded:
            fewest = len(nodes) if self._random.random() < _ALL else 1
            self._older = self._random.sample(nodes, self._random.randint(fewest, len(nodes)))
        for node in self._older:
            node.level = 0

    def start(self) -> None:
        """Plans when each is replaced: at the latest when the faults end."""
        for node in self._older:
            delay_s = self._random.uniform(0.0, self._cluster.shape.safety_s)
            self._cluster.kernel.after(delay_s, partial(self._replace, node))

    def _replace(self, node: SimulatedNode) -> None:
        node.level = LEVEL  # of the next process
        node.note("upgrade")
        is_polite = node.state is State.RUNNING and self._random.random() < _POLITE
        if is_polite and node.is_up:  # one that still waits for its place would not hear it
            node.stop()
        elif node.state in (State.RUNNING, State.PAUSED):
            node.kill()
            self._cluster.kernel.after(self._random.uniform(*_DOWN_S), node.start)

    def left(self, healthy: list[str]) -> list[str]:
        """The things that must happen yet. The level rises once all nodes are there with data."""
        cluster_map = self._cluster.newest_map()
        soundness = self._cluster.soundness
        everybody = soundness.member_names <= set(healthy) - soundness.unsound().keys()
        has_risen = cluster_map is not None and cluster_map.level == LEVEL
        return [f"level {LEVEL}"] if everybody and not has_risen else []
