"""Somebody starts a copy of a node's data while that node runs."""

from __future__ import annotations

from typing import Final

from kvstore.cluster.levels import ELASTIC
from kvstore.proof.simulation.faults.scene import Scene, Undo, fault
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import State

_CLONED: Final = 0.5
"""Share of copies that have the settings of the original, too."""
_LOOK_S: Final = 0.05


@fault("copied data", "crashes", lasts=2.0, weight=0.5)
def copied_data(scene: Scene) -> Undo | None:
    """A copy must end, or be refused, as long as all others hear the original. It is taken away
    before it could take the place of one that is silent."""
    originals = [
        node
        for node in scene.nodes(State.RUNNING)
        if _can_be_copied(node) and _is_heard_by_all(scene, node)
    ]
    if not originals:
        return None
    original = scene.random.choice(originals)
    copy = scene.cluster.copy_node(original, is_clone=scene.random.random() < _CLONED)
    since_ns = original.changed_ns
    copy.start()

    def look() -> None:
        if copy.state is not State.RUNNING:
            return
        if original.changed_ns == since_ns and _is_heard_by_all(scene, original):
            scene.cluster.kernel.after(_LOOK_S, look)
        else:
            copy.kill()

    look()
    return copy.kill


def _can_be_copied(node: SimulatedNode) -> bool:
    """Damaged data would ask for a new place, and get it."""
    return (
        node.is_up
        and not node.is_rotten
        and node.damage is None
        and node.host.meta.map is not None
        and node.host.meta.map.level >= ELASTIC
    )


def _is_heard_by_all(scene: Scene, original: SimulatedNode) -> bool:
    """Whether no other node is half an election timeout away from taking another process for it."""
    settings = original.settings
    silence_ticks_max = settings.election_timeout_ms_min / settings.tick_ms / 2
    return all(
        node.host.admission.silence_ticks(original.replica_id) <= silence_ticks_max
        for node in scene.nodes(State.RUNNING)
        if node.is_up
    )
