"""Faults of one machine: its disk, its engine, its clocks, and its power."""

from typing import Final

from kvstore.proof.simulation.faults.context import FaultContext, Undo, fault, no_undo
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.engine import SilentDamage
from kvstore.proof.simulation.runtime.machine import MachineState

_DISK_OPERATIONS: Final = ("write", "sync", "sync", "read", "create", "allocate", "sync_folder")
_ENGINE_ROT_SHARE: Final = 0.5
_FREE_BYTES_MAX: Final = (512, 4096, 16_384)
_STALL_S: Final = (0.7, 1.25)
"""The duration of a disk stall, which is shorter than the timeout for a stuck disk."""
_VOTERS_MIN: Final = 3
"""The fewest voters for silent damage. With two replicas, a scrub cannot tell which is damaged."""
_CLOCK_JUMP_S_MAX: Final = 30.0
_WALL_JUMP_MS_MAX: Final = 86_400_000


@fault("clock jump", "clocks")
def clock_jump(context: FaultContext) -> Undo | None:
    """Makes a node's monotonic clock jump ahead."""
    node = context.random_node(MachineState.RUNNING, MachineState.PAUSED)
    if node is None or node.loop is None:
        return None
    ahead_s = context.random.uniform(0.0, _CLOCK_JUMP_S_MAX)
    node.jump_clock(ahead_s)
    context.cluster.clock_jumps.append((context.cluster.kernel.now_ns, ahead_s))
    return no_undo


@fault("wall clock jump", "clocks", weight=0.5)
def wall_clock_jump(context: FaultContext) -> Undo | None:
    """Sets the wall clock of one node forward or back, or half of the time those of all."""
    nodes = list(context.cluster.machines.values())
    chosen = context.random.choice(nodes)
    ahead_ms = context.random.randint(-_WALL_JUMP_MS_MAX, _WALL_JUMP_MS_MAX)
    for node in nodes if ahead_ms % 2 else [chosen]:
        context.cluster.set_wall_clock(node, ahead_ms)
    return no_undo


@fault("slow disk", "disk")
def slow_disk(context: FaultContext) -> Undo | None:
    """Slows down a node's disk writes."""
    slowness = context.random.choice((10.0, 50.0, 1000.0))
    node = context.random.choice(list(context.cluster.machines.values()))
    node.disk_speed.slowness *= slowness

    def repair() -> None:
        node.disk_speed.slowness /= slowness

    return repair


@fault("stuck disk", "disk", duration=3.0)
def stuck_disk(context: FaultContext) -> Undo | None:
    """Makes a node's disk writes hang."""
    node = context.cluster.machines[context.random_target()]
    node.disk_speed.hangs += 1

    def repair() -> None:
        node.disk_speed.hangs -= 1

    return repair


@fault("failing disk", "disk")
def failing_disk(context: FaultContext) -> Undo | None:
    """Makes one of the next operations on a disk fail."""
    node = context.random_node(MachineState.RUNNING)
    if node is None:
        return None
    node.may_fail = True
    operation = context.random.choice(_DISK_OPERATIONS)
    node.files.fail(operation, after=context.random.randrange(10))
    return no_undo


@fault("full disk", "disk", duration=6.0, weight=2.0)
def full_disk(context: FaultContext) -> Undo | None:
    """Leaves a member's disk little or no free space; the node must keep running.

    Nodes that have not yet joined are spared, as they need space to record their membership.
    """
    members = [node for node in context.nodes(MachineState.RUNNING) if _is_member(node)]
    return _fill_disk(context, context.random.choice(members)) if members else None


@fault("bit rot", "disk", weight=0.2)
def bit_rot(context: FaultContext) -> Undo | None:
    """Corrupts a key in a node's engine, or flips a bit in its commit log.

    The last log segment is spared, because rot there cannot be told from a torn write.
    """
    node = context.random_node(MachineState.RUNNING, MachineState.PAUSED, MachineState.DOWN)
    if node is None or not context.cluster.quorums.may_lose_data(node.name):
        return None
    if context.random.random() < _ENGINE_ROT_SHARE:
        if not node.engine.corrupt_key(context.random.randrange(1 << 16)):
            return None
        context.cluster.quorums.expect_rebuilding(node.name)
        node.has_bit_rot = True
        return no_undo
    folder = f"{node.settings.data_dir}/log"
    if not node.files.exists(folder):
        return None
    segments = [name for name in node.files.names_in(folder) if name.endswith(".segment")]
    if len(segments) < 2:
        return None
    path = f"{folder}/{context.random.choice(segments[:-1])}"
    offset = context.random.randrange(len(node.files.contents(path)))
    context.cluster.quorums.expect_rebuilding(node.name)
    node.files.flip_bits(path, offset, 1 << context.random.randrange(8))
    node.has_bit_rot = True
    return no_undo


@fault("silent damage", "disk", weight=2.0)
def silent_damage(context: FaultContext) -> Undo | None:
    """Changes a record in a follower's engine, for a scrub to find."""
    node = context.random_node(MachineState.RUNNING)
    if (
        node is None
        or not node.is_up
        or not node.settings.scrub_bytes_per_s
        or not context.cluster.quorums.may_lose_data(node.name)
    ):
        return None
    groups = [
        group
        for group, replica in node.host.replicas.items()
        if replica.state is not None
        and not replica.is_leader
        and len(replica.voters) >= _VOTERS_MIN
    ]
    if not groups or node.host.is_stopped:
        return None
    node.damage = SilentDamage.inflict(node.engine, context.random.choice(groups), context.random)
    if node.damage is None:
        return None
    context.cluster.quorums.expect_rebuilding(node.name)
    return no_undo


@fault("crash", "disk", "crashes", weight=2.0)
def crash(context: FaultContext) -> Undo | None:
    """Cuts the power of a node."""
    node = context.random_node(MachineState.RUNNING, MachineState.PAUSED)
    if node is None:
        return None
    node.crash()
    return node.start


@fault("stalled followers", "disk", weight=2.0)
def stalled_followers(context: FaultContext) -> Undo | None:
    """Briefly stalls the disks of all nodes but one leader, as busy shared storage would.

    The leader must not step down because of this.
    """
    followers = _followers(context)
    if any(node.disk_speed.hangs for node in followers):
        return None
    for node in followers:
        node.disk_speed.hangs += 1

    def end_stall() -> None:
        for node in followers:
            node.disk_speed.hangs -= 1

    context.cluster.kernel.schedule_after(context.random.uniform(*_STALL_S), end_stall)
    return no_undo if followers else None


@fault("full followers", "disk", duration=6.0)
def full_followers(context: FaultContext) -> Undo | None:
    """Fills the disks of all nodes except one, which is a leader."""
    undo = [_fill_disk(context, node) for node in _followers(context) if _is_member(node)]

    def free_space() -> None:
        for each in undo:
            each()

    return free_space if undo else None


@fault("stalled engine", "disk", duration=0.5, weight=2.0)
def stalled_engine(context: FaultContext) -> Undo | None:
    """Makes a node's engine refuse writes, as in a RocksDB write stall."""
    engine = context.cluster.machines[context.random_target()].engine
    engine.stalls += 1

    def end_stall() -> None:
        engine.stalls -= 1

    return end_stall


@fault("crash after flush", "disk")
def crash_after_flush(context: FaultContext) -> Undo | None:
    """Cuts a node's power after its next engine flush, before the node learns of the flush."""
    node = context.random_node(MachineState.RUNNING)
    if node is not None:
        node.crashes_after_flush = True
    return None if node is None else no_undo


def _followers(context: FaultContext) -> list[SimulatedNode]:
    leader = context.random_leader()
    return [
        node
        for node in context.nodes(MachineState.RUNNING)
        if leader is not None and node != leader
    ]


def _is_member(node: SimulatedNode) -> bool:
    return node.is_up and node.host.meta.map is not None


def _fill_disk(context: FaultContext, node: SimulatedNode) -> Undo:
    files = node.files
    files.capacity_bytes = files.used_bytes + context.random.randrange(
        context.random.choice(_FREE_BYTES_MAX)
    )

    def free_space() -> None:
        files.capacity_bytes = None

    return free_space
