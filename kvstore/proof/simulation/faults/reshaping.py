"""Nodes join and leave. These changes are not faults, but must succeed while faults occur."""

from __future__ import annotations

from typing import Final

from kvstore.proof.simulation.faults.scene import Scene, Undo, fault, no_end
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import State

_NODES_MAX: Final = 8
_FOR_GOOD: Final = 0.5
"""Share of drains that are never undone."""
_STRUCK: Final = 0.4
_AT_LEADER: Final = 0.5
_STRIKE_S: Final = (0.0, 5.0)
_DOWN_S: Final = (0.1, 2.0)


@fault("join", "elastic", weight=3.0)
def join(scene: Scene) -> Undo | None:
    """Starts a new node that joins the cluster, unless the cluster is already large."""
    cluster = scene.cluster
    count = sum(node.state is not State.LOST for node in cluster.machines.values())
    is_full = count >= max(_NODES_MAX, cluster.shape.nodes + 1)
    if cluster.map is None or not cluster.map.level or is_full:
        return None
    node = cluster.add_node()
    node.start()
    _strike_soon(scene, node)
    return no_end


@fault("die", "elastic")
def die(scene: Scene) -> Undo | None:
    """Destroys a machine permanently, so that other nodes take over its replicas."""
    node = _a_member(scene, State.RUNNING, State.PAUSED, State.DOWN)
    if node is None or not scene.cluster.soundness.may_lose_another(node.name):
        return None
    if not scene.cluster.soundness.can_do_without(node.name):
        return None
    node.lose("died")
    return no_end


@fault("drain", "elastic", lasts=6.0, weight=2.0)
def drain(scene: Scene) -> Undo | None:
    """Drains a node, and sometimes undrains it later."""
    node = _a_member(scene)
    if node is None or not scene.cluster.soundness.may_drain(node.name):
        return None
    operator = scene.cluster.operator
    operator.drain(node)
    _strike_soon(scene, node)
    if scene.random.random() < _FOR_GOOD:
        return no_end
    return lambda: operator.undrain(node)


@fault("remove", "elastic", weight=2.0)
def remove(scene: Scene) -> Undo | None:
    """Drains and removes a node, which must be refused when it restarts."""
    node = _a_member(scene)
    if node is None or not scene.cluster.soundness.may_drain(node.name):
        return None
    scene.cluster.operator.remove(node, is_dead=False)
    _strike_soon(scene, node)
    return no_end


@fault("remove dead", "elastic", weight=2.0)
def remove_dead(scene: Scene) -> Undo | None:
    """Removes a node that is not running. The node may still come back."""
    node = _a_member(scene, State.DOWN, State.PAUSED, State.LOST)
    if node is None:
        return None
    scene.cluster.operator.remove(node, is_dead=True)
    return no_end


@fault("pause balance", "elastic", lasts=4.0)
def pause_balance(scene: Scene) -> Undo | None:
    """Pauses rebalancing for a while."""
    operator = scene.cluster.operator
    operator.pause_balance()
    return operator.resume_balance


def _strike_soon(scene: Scene, node: SimulatedNode) -> None:
    """Sometimes schedules a power cut of `node` or a leader, to hit a membership change."""
    random, kernel = scene.random, scene.cluster.kernel
    if random.random() > _STRUCK:
        return

    def strike() -> None:
        if scene.cluster.now_s > scene.cluster.shape.safety_s:
            return
        target = scene.a_leader() if random.random() < _AT_LEADER else node
        if target is not None and target.state in (State.RUNNING, State.PAUSED):
            target.crash()
            kernel.after(random.uniform(*_DOWN_S), target.start)

    kernel.after(random.uniform(*_STRIKE_S), strike)


def _a_member(scene: Scene, *states: State) -> SimulatedNode | None:
    cluster = scene.cluster
    if cluster.map is None or not cluster.map.level:
        return None
    members = [
        node
        for node in cluster.machines.values()
        if node.is_member and (not states or node.state in states)
    ]
    return scene.random.choice(members) if members else None
