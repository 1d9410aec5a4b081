"""Rolling upgrades: some clusters start with nodes of an older release."""

from __future__ import annotations

from functools import partial
from typing import Final

from kvstore.cluster.levels import ELASTIC, LEVEL
from kvstore.proof.simulation.cluster import Cluster
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import State
from kvstore.proof.simulation.shape import Guests, Profile

_ALL: Final = 0.7
"""Share of upgrade runs in which all nodes start with the older release."""
_DOWN_S: Final = (0.1, 2.0)
_POLITE: Final = 0.5
"""Share of upgrades that stop the node gracefully instead of killing it."""

_Route = tuple[int, list[tuple[int, float, float]]]
"""A node's initial feature level and its upgrades.

Each upgrade has a level and a time window, given as fractions of the fault phase.
"""
_DIRECT: Final[_Route] = (0, [(LEVEL, 0.0, 1.0)])
_ROUTES_OF_MIXED: Final[list[_Route]] = [
    (0, [(ELASTIC, 0.0, 0.2), (LEVEL, 0.5, 0.7)]),
    (ELASTIC, [(LEVEL, 0.2, 0.7)]),
]


class Upgrade:
    """Chooses the nodes that start with an older release, and upgrades them one by one."""

    def __init__(self, cluster: Cluster, profile: Profile) -> None:
        self._cluster = cluster
        self._random = cluster.kernel.random("upgrade")
        nodes = list(cluster.machines.values())
        self._older: list[SimulatedNode] = []
        # Users can be created only once all nodes support them.
        if self._random.random() < profile.upgrades and not cluster.shape.is_guarded:
            fewest = len(nodes) if self._random.random() < _ALL else 1
            self._older = self._random.sample(nodes, self._random.randint(fewest, len(nodes)))
        # The mixed workload needs the change stream of level 1.
        is_mixed = profile.guests is Guests.MIXED
        first, self._steps = self._random.choice(_ROUTES_OF_MIXED) if is_mixed else _DIRECT
        for node in self._older:
            node.level = first

    def start(self) -> None:
        """Schedules the upgrades, all of which happen before the faults end."""
        for node in self._older:
            for level, start, end in self._steps:
                delay_s = self._random.uniform(start, end) * self._cluster.shape.safety_s
                self._cluster.kernel.after(delay_s, partial(self._replace, node, level))

    def _replace(self, node: SimulatedNode, level: int) -> None:
        """Stops or kills `node`, so that it restarts with the release of feature level `level`."""
        node.level = level  # takes effect on restart
        node.note("upgrade")
        is_polite = node.state is State.RUNNING and self._random.random() < _POLITE
        if is_polite and node.is_up:  # a node that is still joining would miss the signal
            node.stop()
        elif node.state in (State.RUNNING, State.PAUSED):
            node.kill()
            self._cluster.kernel.after(self._random.uniform(*_DOWN_S), node.start)

    def left(self, healthy: list[str]) -> list[str]:
        """Lists the newest feature level if the cluster has yet to reach it, or else nothing.

        The level must rise only if all nodes are among the `healthy` ones and have intact data.
        """
        cluster_map = self._cluster.newest_map()
        soundness = self._cluster.soundness
        everybody = soundness.member_names <= set(healthy) - soundness.unsound().keys()
        has_risen = cluster_map is not None and cluster_map.level == LEVEL
        return [f"level {LEVEL}"] if everybody and not has_risen else []
