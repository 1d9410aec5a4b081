"""Nodes join and leave, and settings change. These are not faults, but must succeed among them."""

from typing import Final

from kvstore.codec.limits import VALUE_BYTES_MAX_CEILING
from kvstore.proof.simulation.faults.context import FaultContext, Undo, fault, no_undo
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.machine import MachineState

_NODES_MAX: Final = 8
_PERMANENT_DRAIN_SHARE: Final = 0.5
"""Share of drains that are never undone."""
_CRASH_SHARE: Final = 0.4
_LEADER_TARGET_SHARE: Final = 0.5
_CRASH_DELAY_S: Final = (0.0, 5.0)
_DOWN_S: Final = (0.1, 2.0)


@fault("join", "elastic", weight=3.0)
def join(context: FaultContext) -> Undo | None:
    """Starts a new node that joins the cluster, unless the cluster is already large."""
    cluster = context.cluster
    count = sum(node.state is not MachineState.LOST for node in cluster.machines.values())
    is_full = count >= max(_NODES_MAX, cluster.config.nodes + 1)
    if cluster.map is None or is_full:
        return None
    node = cluster.add_node()
    node.start()
    _maybe_schedule_crash(context, node)
    return no_undo


@fault("die", "elastic")
def destroy(context: FaultContext) -> Undo | None:
    """Destroys a machine permanently, so that other nodes take over its replicas."""
    node = _random_member(context, MachineState.RUNNING, MachineState.PAUSED, MachineState.DOWN)
    if node is None or not context.cluster.quorums.may_lose_data(node.name):
        return None
    if not context.cluster.quorums.has_quorums_without(node.name):
        return None
    node.destroy("died")
    return no_undo


@fault("drain", "elastic", duration=6.0, weight=2.0)
def drain(context: FaultContext) -> Undo | None:
    """Drains a node, and sometimes undrains it later."""
    node = _random_member(context)
    if node is None or not context.cluster.quorums.may_drain(node.name):
        return None
    operator = context.cluster.operator
    operator.drain(node)
    _maybe_schedule_crash(context, node)
    if context.random.random() < _PERMANENT_DRAIN_SHARE:
        return no_undo
    return lambda: operator.undrain(node)


@fault("remove", "elastic", weight=2.0)
def remove(context: FaultContext) -> Undo | None:
    """Drains a node and removes it from the cluster.

    If the node restarts afterwards, the cluster must refuse it.
    """
    node = _random_member(context)
    if node is None or not context.cluster.quorums.may_drain(node.name):
        return None
    context.cluster.operator.remove(node, is_dead=False)
    _maybe_schedule_crash(context, node)
    return no_undo


@fault("remove dead", "elastic", weight=2.0)
def remove_dead(context: FaultContext) -> Undo | None:
    """Removes a node that is not running. The node may still come back."""
    node = _random_member(context, MachineState.DOWN, MachineState.PAUSED, MachineState.LOST)
    if node is None:
        return None
    context.cluster.operator.remove(node, is_dead=True)
    return no_undo


@fault("pause balance", "elastic", duration=4.0)
def pause_balance(context: FaultContext) -> Undo | None:
    """Pauses rebalancing for a while."""
    operator = context.cluster.operator
    operator.pause_balance()
    return operator.resume_balance


@fault("configure", "settings", weight=3.0)
def configure(context: FaultContext) -> Undo | None:
    """Changes the number of replicas, and raises the limit on values, which appends carry."""
    cluster, node = context.cluster, _random_member(context)
    if node is None or cluster.map is None:
        return None
    settings = cluster.map.settings
    # Other faults rely on a partition that tolerates one failure continuing to do so.
    fewest = min(3, settings.replication_factor)
    replicas = context.random.randint(fewest, max(fewest, min(5, len(cluster.map.nodes))))
    size = min(2 * settings.value_bytes_max, VALUE_BYTES_MAX_CEILING)
    cluster.operator.configure(replicas, size)
    _maybe_schedule_crash(context, node)
    return no_undo


def _maybe_schedule_crash(context: FaultContext, node: SimulatedNode) -> None:
    """Sometimes schedules a power cut of `node` or a leader, to hit a membership change."""
    random, kernel = context.random, context.cluster.kernel
    if random.random() > _CRASH_SHARE:
        return

    def crash() -> None:
        if context.cluster.now_s > context.cluster.config.fault_phase_s:
            return
        target = context.random_leader() if random.random() < _LEADER_TARGET_SHARE else node
        if target is not None and target.state in (MachineState.RUNNING, MachineState.PAUSED):
            target.crash()
            kernel.schedule_after(random.uniform(*_DOWN_S), target.start)

    kernel.schedule_after(random.uniform(*_CRASH_DELAY_S), crash)


def _random_member(context: FaultContext, *states: MachineState) -> SimulatedNode | None:
    cluster = context.cluster
    if cluster.map is None:
        return None
    members = [
        node
        for node in cluster.machines.values()
        if node.is_member and (not states or node.state in states)
    ]
    return context.random.choice(members) if members else None
