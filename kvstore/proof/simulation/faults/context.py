"""The `fault` decorator, and the context that every fault function receives."""

from collections.abc import Callable
from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore.proof.simulation.clients.client import SimulatedClient
from kvstore.proof.simulation.cluster import SimulatedCluster
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import MachineState
from kvstore.proof.simulation.runtime.network import LinkKey

_LEADER_TARGET_SHARE: Final = 0.5

Undo = Callable[[], None]
Inject = Callable[["FaultContext"], Undo | None]
"""Starts a fault and returns the function that ends it, or None if there is no suitable target."""


@dataclass(frozen=True, slots=True)
class FaultKind:
    """A kind of fault: the function that injects it, and how often and how long it occurs."""

    inject: Inject
    profiles: tuple[str, ...]
    """The profiles that include this fault, besides those that include all faults."""
    duration: float
    """The mean duration, in multiples of the maximum election timeout."""
    weight: float
    """The frequency relative to other kinds."""


FAULT_KINDS: Final[dict[str, FaultKind]] = {}
"""All kinds of fault by name, in declaration order."""


def fault(
    name: str, *profiles: str, duration: float = 1.0, weight: float = 1.0
) -> Callable[[Inject], Inject]:
    """Registers the decorated function as the fault `name`, which occurs in `profiles`.

    `duration` is its mean duration in maximum election timeouts, and `weight` its relative
    frequency.
    """

    def declare(inject: Inject) -> Inject:
        FAULT_KINDS[name] = FaultKind(inject, profiles, duration, weight)
        return inject

    return declare


@dataclass(frozen=True, slots=True)
class FaultContext:
    """The cluster and the clients on which faults act, and the faults' random source."""

    cluster: SimulatedCluster
    clients: list[SimulatedClient]
    random: Random

    def nodes(self, *states: MachineState) -> list[SimulatedNode]:
        """Returns the nodes in one of `states`."""
        return [node for node in self.cluster.machines.values() if node.state in states]

    def random_node(self, *states: MachineState) -> SimulatedNode | None:
        """Returns a random node in one of `states`, or None."""
        found = self.nodes(*states)
        return self.random.choice(found) if found else None

    def random_leader(self) -> SimulatedNode | None:
        """Returns a random running node that leads a partition, or None."""
        leaders = [self.cluster.machines[name] for name in self.cluster.leader_names()]
        found = [node for node in leaders if node.state is MachineState.RUNNING]
        return self.random.choice(found) if found else None

    def random_target(self) -> str:
        """Returns the name of a random node, preferring leaders, where faults matter most."""
        leader = self.random_leader()
        if leader is not None and self.random.random() < _LEADER_TARGET_SHARE:
            return leader.name
        return self.random.choice(list(self.cluster.machines))

    def machine_names(self) -> list[str]:
        """Returns the names of all nodes and clients."""
        return [*self.cluster.machines, *(client.name for client in self.clients)]


def no_undo() -> None:
    """Does nothing: the undo function of faults that need none."""


def cut_links(context: FaultContext, links: list[LinkKey]) -> Undo:
    """Cuts `links`, and returns the function that heals them."""
    network = context.cluster.network
    for source, target in links:
        network.cut(source, target)

    def heal() -> None:
        for source, target in links:
            network.heal(source, target)

    return heal


def links_between(some: list[str], others: list[str]) -> list[LinkKey]:
    """Returns the links between two sets of machines, in both directions."""
    return [link for a in some for b in others for link in ((a, b), (b, a))]
