"""Faults that restart nodes at other addresses, where their peers must find them.

Nodes eventually return to their original addresses, because clients may know no others.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from kvstore.cluster.levels import ELASTIC
from kvstore.proof.simulation.faults.scene import Scene, Undo, fault
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import State

_PORTS: Final = (8000, 9000)


@fault("new address", "crashes", lasts=3.0)
def new_address(scene: Scene) -> Undo | None:
    """Restarts a node at an address that its peers do not know."""
    movable = _movable(scene)
    if not movable:
        return None
    node = scene.random.choice(movable)
    return _move(scene, {node: f"{node.name}:{scene.random.randint(*_PORTS)}"})


@fault("swapped addresses", "crashes", lasts=3.0, weight=0.5)
def swapped_addresses(scene: Scene) -> Undo | None:
    """Swaps the addresses of two nodes."""
    movable = _movable(scene)
    if len(movable) < 2:
        return None
    one, other = scene.random.sample(movable, 2)
    return _move(scene, {one: other.original_address, other: one.original_address})


def _movable(scene: Scene) -> list[SimulatedNode]:
    """Returns the running nodes that may be given a new address.

    Their feature level must support that. Returns none while any node is away from its original
    address.
    """
    machines = scene.cluster.machines.values()
    if any(node.settings.advertised_address != node.original_address for node in machines):
        return []
    return [
        node
        for node in scene.nodes(State.RUNNING)
        if node.is_up and node.host.meta.map is not None and node.host.meta.map.level >= ELASTIC
    ]


def _move(scene: Scene, addresses: Mapping[SimulatedNode, str]) -> Undo:
    _restart_at(scene, addresses)
    return lambda: _restart_at(scene, {node: node.original_address for node in addresses})


def _restart_at(scene: Scene, addresses: Mapping[SimulatedNode, str]) -> None:
    for node in addresses:
        node.kill()
    for node, address in addresses.items():
        node.move(address)
        delay_s = scene.random.uniform(0.0, scene.cluster.shape.election_timeout_s)
        scene.cluster.kernel.after(delay_s, node.start)
