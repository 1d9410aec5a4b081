"""Faults of one machine: its disk, its engine, its clocks, and its power."""

from __future__ import annotations

from typing import Final

from kvstore.proof.simulation.faults.scene import Scene, Undo, fault, no_end
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.engine import SilentDamage
from kvstore.proof.simulation.runtime.machine import State

_DISK_OPERATIONS: Final = ("write", "sync", "sync", "read", "create", "allocate", "sync_folder")
_IN_ENGINE: Final = 0.5
_ROOM_BYTES_MAX: Final = (512, 4096, 16_384)
_STALL_S: Final = (0.7, 1.25)
"""The duration of a disk stall, which is shorter than the timeout for a stuck disk."""
_VOTERS_MIN: Final = 3
"""The fewest voters for silent damage. With two replicas, a scrub cannot tell which is damaged."""
_CLOCK_JUMP_S_MAX: Final = 30.0
_WALL_JUMP_MS_MAX: Final = 86_400_000


@fault("clock jump", "clocks")
def clock_jump(scene: Scene) -> Undo | None:
    """Makes a node's monotonic clock jump ahead."""
    node = scene.a_node(State.RUNNING, State.PAUSED)
    if node is None or node.loop is None:
        return None
    ahead_s = scene.random.uniform(0.0, _CLOCK_JUMP_S_MAX)
    node.jump(ahead_s)
    scene.cluster.jumps.append((scene.cluster.kernel.now_ns, ahead_s))
    return no_end


@fault("wall clock jump", "clocks", weight=0.5)
def wall_clock_jump(scene: Scene) -> Undo | None:
    """Sets a node's wall clock forward or back."""
    node = scene.random.choice(list(scene.cluster.machines.values()))
    node.wall_offset_ms += scene.random.randint(-_WALL_JUMP_MS_MAX, _WALL_JUMP_MS_MAX)
    return no_end


@fault("slow disk", "disk")
def slow_disk(scene: Scene) -> Undo | None:
    """Slows down a node's disk writes."""
    slowness = scene.random.choice((10.0, 50.0, 1000.0))
    node = scene.random.choice(list(scene.cluster.machines.values()))
    node.speed.slowness *= slowness

    def mend() -> None:
        node.speed.slowness /= slowness

    return mend


@fault("stuck disk", "disk", lasts=3.0)
def stuck_disk(scene: Scene) -> Undo | None:
    """Makes a node's disk writes hang."""
    node = scene.cluster.machines[scene.a_target()]
    node.speed.hangs += 1

    def mend() -> None:
        node.speed.hangs -= 1

    return mend


@fault("failing disk", "disk")
def failing_disk(scene: Scene) -> Undo | None:
    """Makes one of the next operations on a disk fail."""
    node = scene.a_node(State.RUNNING)
    if node is None:
        return None
    node.may_fail = True
    operation = scene.random.choice(_DISK_OPERATIONS)
    node.files.fail(operation, after=scene.random.randrange(10))
    return no_end


@fault("full disk", "disk", lasts=6.0, weight=2.0)
def full_disk(scene: Scene) -> Undo | None:
    """Leaves a member's disk little or no free space; the node must keep running.

    Nodes that have not yet joined are spared, as they need space to record their membership.
    """
    members = [node for node in scene.nodes(State.RUNNING) if _is_member(node)]
    return _fill(scene, scene.random.choice(members)) if members else None


@fault("bit rot", "disk", weight=0.2)
def bit_rot(scene: Scene) -> Undo | None:
    """Corrupts a key in a node's engine, or flips a bit in its commit log.

    The last log segment is spared, because rot there cannot be told from a torn write.
    """
    node = scene.a_node(State.RUNNING, State.PAUSED, State.DOWN)
    if node is None or not scene.cluster.soundness.may_lose_another(node.name):
        return None
    if scene.random.random() < _IN_ENGINE:
        if not node.engine.rot(scene.random.randrange(1 << 16)):
            return None
        scene.cluster.soundness.expect_rebuilding(node.name)
        node.is_rotten = True
        return no_end
    folder = f"{node.settings.data_dir}/log"
    if not node.files.exists(folder):
        return None
    segments = [name for name in node.files.list(folder) if name.endswith(".segment")]
    if len(segments) < 2:
        return None
    path = f"{folder}/{scene.random.choice(segments[:-1])}"
    offset = scene.random.randrange(len(node.files.contents(path)))
    scene.cluster.soundness.expect_rebuilding(node.name)
    node.files.rot(path, offset, 1 << scene.random.randrange(8))
    node.is_rotten = True
    return no_end


@fault("silent damage", "disk", weight=2.0)
def silent_damage(scene: Scene) -> Undo | None:
    """Changes a record in a follower's engine, for a scrub to find."""
    node = scene.a_node(State.RUNNING)
    if (
        node is None
        or not node.is_up
        or not node.settings.scrub_bytes_per_s
        or not scene.cluster.soundness.may_lose_another(node.name)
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
    node.damage = SilentDamage.inflict(node.engine, scene.random.choice(groups), scene.random)
    if node.damage is None:
        return None
    scene.cluster.soundness.expect_rebuilding(node.name)
    return no_end


@fault("crash", "disk", "crashes", weight=2.0)
def crash(scene: Scene) -> Undo | None:
    """Cuts the power of a node."""
    node = scene.a_node(State.RUNNING, State.PAUSED)
    if node is None:
        return None
    node.crash()
    return node.start


@fault("stalled followers", "disk", weight=2.0)
def stalled_followers(scene: Scene) -> Undo | None:
    """Briefly stalls the disks of all nodes but one leader, as busy shared storage would.

    The leader must not step down because of this.
    """
    followers = _followers(scene)
    if any(node.speed.hangs for node in followers):
        return None
    for node in followers:
        node.speed.hangs += 1

    def go_on() -> None:
        for node in followers:
            node.speed.hangs -= 1

    scene.cluster.kernel.after(scene.random.uniform(*_STALL_S), go_on)
    return no_end if followers else None


@fault("full followers", "disk", lasts=6.0)
def full_followers(scene: Scene) -> Undo | None:
    """Fills the disks of all nodes but one leader."""
    undo = [_fill(scene, node) for node in _followers(scene) if _is_member(node)]

    def make_room() -> None:
        for each in undo:
            each()

    return make_room if undo else None


@fault("stalled engine", "disk", lasts=0.5, weight=2.0)
def stalled_engine(scene: Scene) -> Undo | None:
    """Makes a node's engine refuse writes, as in a RocksDB write stall."""
    engine = scene.cluster.machines[scene.a_target()].engine
    engine.stalls += 1

    def go_on() -> None:
        engine.stalls -= 1

    return go_on


@fault("crash after flush", "disk")
def crash_after_flush(scene: Scene) -> Undo | None:
    """Cuts a node's power after its next engine flush, before the node learns of the flush."""
    node = scene.a_node(State.RUNNING)
    if node is not None:
        node.crashes_after_flush = True
    return None if node is None else no_end


def _followers(scene: Scene) -> list[SimulatedNode]:
    leader = scene.a_leader()
    return [node for node in scene.nodes(State.RUNNING) if leader is not None and node != leader]


def _is_member(node: SimulatedNode) -> bool:
    return node.is_up and node.host.meta.map is not None


def _fill(scene: Scene, node: SimulatedNode) -> Undo:
    files = node.files
    files.capacity_bytes = files.used_bytes + scene.random.randrange(
        scene.random.choice(_ROOM_BYTES_MAX)
    )

    def make_room() -> None:
        files.capacity_bytes = None

    return make_room
