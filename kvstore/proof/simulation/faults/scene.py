"""How a fault is declared, and the place where it happens."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore.proof.simulation.clients.client import SimulatedClient
from kvstore.proof.simulation.cluster import Cluster
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import State
from kvstore.proof.simulation.runtime.network import Link

_AT_LEADERS: Final = 0.5

Undo = Callable[[], None]
Inject = Callable[["Scene"], Undo | None]
"""Begins a fault and gives what ends it; None where there is nothing to do it to."""


@dataclass(frozen=True, slots=True)
class Kind:
    """A kind of fault."""

    inject: Inject
    profiles: tuple[str, ...]
    """Beside those that have all faults."""
    lasts: float
    """Its mean length, in longest election timeouts."""
    weight: float
    """How often it comes, beside others."""


KINDS: Final[dict[str, Kind]] = {}
"""By name, in the order in which they are declared."""


def fault(
    name: str, *profiles: str, lasts: float = 1.0, weight: float = 1.0
) -> Callable[[Inject], Inject]:
    """Declares a kind of fault: the function below begins one."""

    def declare(inject: Inject) -> Inject:
        KINDS[name] = Kind(inject, profiles, lasts, weight)
        return inject

    return declare


@dataclass(frozen=True, slots=True)
class Scene:
    """Where faults happen."""

    cluster: Cluster
    clients: list[SimulatedClient]
    random: Random

    def nodes(self, *states: State) -> list[SimulatedNode]:
        """The nodes in one of `states`."""
        return [node for node in self.cluster.machines.values() if node.state in states]

    def a_node(self, *states: State) -> SimulatedNode | None:
        """One of them."""
        found = self.nodes(*states)
        return self.random.choice(found) if found else None

    def a_leader(self) -> SimulatedNode | None:
        """A running node that leads something."""
        leaders = [self.cluster.machines[name] for name in self.cluster.leader_names()]
        found = [node for node in leaders if node.state is State.RUNNING]
        return self.random.choice(found) if found else None

    def a_target(self) -> str:
        """Any node, but more often than not one that leads: there faults have consequences."""
        leader = self.a_leader()
        if leader is not None and self.random.random() < _AT_LEADERS:
            return leader.name
        return self.random.choice(list(self.cluster.machines))

    def machine_names(self) -> list[str]:
        """Of all nodes and clients."""
        return [*self.cluster.machines, *(client.name for client in self.clients)]


def no_end() -> None:
    """Some faults have no end."""


def cut(scene: Scene, links: list[Link]) -> Undo:
    """Lets nothing through on `links`."""
    network = scene.cluster.network
    for source, target in links:
        network.cut(source, target)

    def heal() -> None:
        for source, target in links:
            network.heal(source, target)

    return heal


def both_ways(some: list[str], others: list[str]) -> list[Link]:
    """The links between two sets of machines."""
    return [link for a in some for b in others for link in ((a, b), (b, a))]
