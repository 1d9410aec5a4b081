"""Faults of nodes: kills, stops, pauses and data loss."""

from typing import Final

from kvstore.proof.simulation.clients.stale_leader import check_reads_at
from kvstore.proof.simulation.faults.context import (
    FaultContext,
    Undo,
    cut_links,
    fault,
    links_between,
    no_undo,
)
from kvstore.proof.simulation.runtime.machine import MachineState

_DESTROY_SHARE: Final = 0.2
"""Share of wiped nodes that never come back."""
_NO_REJOIN_SHARE: Final = 0.5
"""The probability that a wiped node restarts without the `rejoin` setting, where that is safe."""


@fault("kill", "crashes", duration=0.3, weight=2.0)
def kill(context: FaultContext) -> Undo | None:
    """Kills a node's process."""
    node = context.random_node(MachineState.RUNNING, MachineState.PAUSED)
    if node is None:
        return None
    node.kill()
    return node.start


@fault("crash all", "crashes", duration=0.2, weight=0.5)
def crash_all(context: FaultContext) -> Undo | None:
    """Cuts the power of all nodes at once."""
    nodes = context.nodes(MachineState.RUNNING, MachineState.PAUSED)
    for node in nodes:
        node.crash()

    def start() -> None:
        for node in nodes:
            node.start()

    return start


@fault("kill leader", "crashes", duration=0.3)
def kill_leader(context: FaultContext) -> Undo | None:
    """Kills a leader's process."""
    node = context.random_leader()
    if node is None:
        return None
    node.kill()
    return node.start


@fault("stop", "crashes")
def stop(context: FaultContext) -> Undo | None:
    """Stops a node gracefully, as for an upgrade."""
    node = context.random_node(MachineState.RUNNING)
    if node is None:
        return None
    node.stop()
    return no_undo


@fault("wipe", "crashes", weight=0.2)
def wipe(context: FaultContext) -> Undo | None:
    """Erases a node's data.

    The node restarts as if it were new and must be refused, or it rejoins under a new identity.
    Some nodes never come back.
    """
    node = context.random_node(MachineState.RUNNING, MachineState.PAUSED, MachineState.DOWN)
    cluster = context.cluster
    if node is None or not cluster.quorums.may_lose_data(node.name):
        return None
    is_recorded = cluster.quorums.is_incarnation_recorded(node.name)
    cluster.quorums.expect_rebuilding(node.name)
    if context.random.random() < _DESTROY_SHARE:
        node.destroy("wiped")
        return no_undo
    node.wipe("wiped")
    node.is_wiped_impostor = (
        is_recorded and context.random.random() < _NO_REJOIN_SHARE and not node.settings.join
    )
    node.rejoins = not node.is_wiped_impostor
    return node.start


@fault("long pause", "pauses", duration=2.0)
@fault("short pause", "pauses", duration=0.2)
def pause(context: FaultContext) -> Undo | None:
    """Pauses a random node's process, like SIGSTOP."""
    node = context.random_node(MachineState.RUNNING)
    if node is None:
        return None
    node.pause()
    return node.resume


@fault("pause leader", "pauses", duration=1.5)
def pause_leader(context: FaultContext) -> Undo | None:
    """Pauses the process of a node that leads a partition, like SIGSTOP."""
    node = context.random_leader()
    if node is None:
        return None
    node.pause()
    return node.resume


@fault("sleeping leader", "pauses", "clocks", duration=2.0, weight=2.0)
def sleeping_leader(context: FaultContext) -> Undo | None:
    """Pauses a leader, and keeps it cut off from its peers for a moment after it resumes.

    Clients still reach the old leader, which does not yet know that it was replaced.
    """
    node = context.random_leader()
    if node is None:
        return None
    others = [name for name in context.cluster.machines if name != node.name]
    heal = cut_links(context, links_between([node.name], others))
    node.pause()

    def wake() -> None:
        node.resume()
        for client in context.clients[:1]:
            if client.loop is not None and not node.settings.lease_reads:
                address = node.settings.advertised_address
                client.loop.spawn(check_reads_at(context.cluster, client, address))
        delay_s = node.settings.election_timeout_ms_min / 1000
        context.cluster.kernel.schedule_after(delay_s * context.random.uniform(0.2, 1.5), heal)

    return wake


@fault("deposed leader", "network", weight=2.0)
def deposed_leader(context: FaultContext) -> Undo | None:
    """Cuts a leader off from its peers while clients write to it.

    The links heal at about the time when a new leader has written entries that replace
    those of the old leader. Clients that are still waiting for the old leader must not be
    told that their writes succeeded.
    """
    node = context.random_leader()
    if node is None:
        return None
    kernel, random = context.cluster.kernel, context.random
    timeout_s = node.settings.election_timeout_ms_min / 1000
    heal = cut_links(
        context, links_between([node.name], [n for n in context.cluster.machines if n != node.name])
    )

    def write() -> None:
        for client in context.clients:
            client.start_burst(timeout_s / 4)

    write()
    kernel.schedule_after(timeout_s * random.uniform(1.0, 2.0), write)
    kernel.schedule_after(timeout_s * random.uniform(1.5, 2.5), heal)
    return no_undo
