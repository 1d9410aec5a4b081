"""Faults of nodes: kills, stops, pauses and data loss."""

from __future__ import annotations

from typing import Final

from kvstore.proof.simulation.faults.scene import Scene, Undo, both_ways, cut, fault, no_end
from kvstore.proof.simulation.runtime.machine import State

_GONE_FOR_GOOD: Final = 0.2
"""Share of wiped nodes that never come back."""
_PLAIN: Final = 0.5
"""The probability that a wiped node restarts without the `rejoin` setting, where that is safe."""


@fault("kill", "crashes", lasts=0.3, weight=2.0)
def kill(scene: Scene) -> Undo | None:
    """Kills a node's process."""
    node = scene.a_node(State.RUNNING, State.PAUSED)
    if node is None:
        return None
    node.kill()
    return node.start


@fault("crash all", "crashes", lasts=0.2, weight=0.5)
def crash_all(scene: Scene) -> Undo | None:
    """Cuts the power of all nodes at once."""
    nodes = scene.nodes(State.RUNNING, State.PAUSED)
    for node in nodes:
        node.crash()

    def start() -> None:
        for node in nodes:
            node.start()

    return start


@fault("kill leader", "crashes", lasts=0.3)
def kill_leader(scene: Scene) -> Undo | None:
    """Kills a leader's process."""
    node = scene.a_leader()
    if node is None:
        return None
    node.kill()
    return node.start


@fault("stop", "crashes")
def stop(scene: Scene) -> Undo | None:
    """Stops a node gracefully, as for an upgrade."""
    node = scene.a_node(State.RUNNING)
    if node is None:
        return None
    node.stop()
    return no_end


@fault("wipe", "crashes", weight=0.2)
def wipe(scene: Scene) -> Undo | None:
    """Erases a node's data.

    The node restarts as if it were new and must be refused, or it rejoins under a new identity.
    Some nodes never come back.
    """
    node = scene.a_node(State.RUNNING, State.PAUSED, State.DOWN)
    cluster = scene.cluster
    if node is None or not cluster.soundness.may_lose_another(node.name):
        return None
    all_know = cluster.soundness.do_all_know(node.name)
    cluster.soundness.expect_rebuilding(node.name)
    if scene.random.random() < _GONE_FOR_GOOD:
        node.lose("wiped")
        return no_end
    node.wipe("wiped")
    node.is_stranger = all_know and scene.random.random() < _PLAIN and not node.settings.join
    node.rejoins = not node.is_stranger
    return node.start


@fault("long pause", "pauses", lasts=2.0)
@fault("short pause", "pauses", lasts=0.2)
def pause(scene: Scene) -> Undo | None:
    """Pauses a random node's process, like SIGSTOP."""
    node = scene.a_node(State.RUNNING)
    if node is None:
        return None
    node.pause()
    return node.resume


@fault("pause leader", "pauses", lasts=1.5)
def pause_leader(scene: Scene) -> Undo | None:
    """Pauses the process of a node that leads a partition, like SIGSTOP."""
    node = scene.a_leader()
    if node is None:
        return None
    node.pause()
    return node.resume


@fault("sleeping leader", "pauses", "clocks", lasts=2.0, weight=2.0)
def sleeping_leader(scene: Scene) -> Undo | None:
    """Pauses a leader, and keeps it cut off from its peers for a moment after it resumes.

    Clients still reach the old leader, which does not yet know that it was replaced.
    """
    node = scene.a_leader()
    if node is None:
        return None
    others = [name for name in scene.cluster.machines if name != node.name]
    heal = cut(scene, both_ways([node.name], others))
    node.pause()

    def wake() -> None:
        node.resume()
        delay_s = node.settings.election_timeout_ms_min / 1000
        scene.cluster.kernel.after(delay_s * scene.random.uniform(0.2, 1.5), heal)

    return wake


@fault("deposed leader", "network", weight=2.0)
def deposed_leader(scene: Scene) -> Undo | None:
    """Cuts a leader off from its peers while clients write to it.

    The links heal about when a new leader has written entries that replace the old leader's.
    Clients still waiting at the old leader must not be told that their writes succeeded.
    """
    node = scene.a_leader()
    if node is None:
        return None
    kernel, random = scene.cluster.kernel, scene.random
    timeout_s = node.settings.election_timeout_ms_min / 1000
    heal = cut(scene, both_ways([node.name], [n for n in scene.cluster.machines if n != node.name]))

    def write() -> None:
        for client in scene.clients:
            client.hurry(timeout_s / 4)

    write()
    kernel.after(timeout_s * random.uniform(1.0, 2.0), write)
    kernel.after(timeout_s * random.uniform(1.5, 2.5), heal)
    return no_end
