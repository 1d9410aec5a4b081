"""A simulated node: a machine with a disk and a clock, and the real node that lives on it.

The node's process may end and start again many times; the disk keeps what a disk would.
`node_life.py` is the process, and `node_world.py` all that the real node touches.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.commitlog.commit_log import CommitLog
from kvstore.node.node import Node
from kvstore.node.settings.settings import NodeSettings
from kvstore.proof.simulation.node_life import Life
from kvstore.proof.simulation.node_world import World
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.proof.simulation.runtime.engine import SilentDamage, SimulatedEngine
from kvstore.proof.simulation.runtime.kernel import NS_PER_S
from kvstore.proof.simulation.runtime.machine import Machine, State
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import SimulatedServer
from kvstore.proof.simulation.runtime.trace import Field
from kvstore.proof.simulation.runtime.workers import DiskSpeed
from kvstore.replica.admission import Admission
from kvstore.replica.host import Host
from kvstore.security.caller import Caller

if TYPE_CHECKING:
    from kvstore.proof.simulation.cluster import Cluster


class SimulatedNode(Machine):
    """See the module. To checkers it is a `node`."""

    held_ns = 0
    """When its process last went on, or its clock jumped."""

    def __init__(self, cluster: Cluster, name: str, me: ReplicaId, settings: NodeSettings) -> None:
        super().__init__(cluster.kernel, name)
        self.replica_id = me
        """In the life that runs, or ran last."""
        self.settings = settings
        self.home: Final = settings.advertised_address
        """Its address, but for a while."""
        self.files = MemoryFileSystem()
        self.engine = SimulatedEngine()
        self.speed: Final = DiskSpeed()
        self.state = State.DOWN
        self.is_on = True
        """Whether the machine has power."""
        self.may_fail = False
        """Its disk was made to fail, so that it may stop itself."""
        self.is_rotten = False
        """Its disk has lost bits, so that it may find its data damaged."""
        self.has_failed_to_begin = False
        """It did not start for want of room, or as its disk failed."""
        self.is_stranger = False
        """It was wiped, and runs as if it were new: the others have to refuse it. It is not shown
        to checkers, who would take it for the one that it was."""
        self.rejoins = False
        """It was wiped, and is told so."""
        self.crashes_after_flush = False
        """Its power goes when its engine has been flushed next."""
        self.is_expendable = False
        """The others can do without what it has had: it has to be given a new place."""
        self.damage: SilentDamage | None = None
        """That was done to it in this life, so that a scrub may stop it."""
        self.level = LEVEL
        """The highest feature level that its release knows; holds from the next process on."""
        self.is_to_go = False
        """An operator has asked for its removal."""
        self.refusals = 0
        """How often it was told that it is removed: its service manager starts it again."""
        self.server: SimulatedServer | None = None
        self._cluster = cluster
        self.running: Node | None = None
        """The real node, once its process has come up."""
        self.world: Final = World(self, cluster)
        self._life = Life(self, cluster)
        self.changed_ns = 0
        """When its process last began, ended, hung or went on, or its clock jumped."""

    def __repr__(self) -> str:
        return f"<SimulatedNode {self.name}, {self.state.name}>"

    # What checkers see

    @property
    def host(self) -> Host:
        """The host of the node that runs."""
        node = self.running  # asked more often than all else
        return self._started.host if node is None else node.host

    @property
    def admission(self) -> Admission:
        """Its door."""
        return self._started.host.admission

    @property
    def commit_log(self) -> CommitLog:
        """Its commit log."""
        node = self.running
        return self._started.commit_log if node is None else node.commit_log

    @property
    def _started(self) -> Node:
        if self.running is None:
            raise ValueError(f"{self.name} does not run")
        return self.running

    @property
    def is_up(self) -> bool:
        """Whether a node runs here, paused or not, that has come up."""
        return self.running is not None and not self.is_stranger

    @property
    def is_member(self) -> bool:
        """Whether it has belonged to the cluster, and still does as far as is known."""
        return self.replica_id != 0 and not self._cluster.is_removed(self)

    @property
    def is_damaged_in_silence(self) -> bool:
        """Whether it takes part with a state that nobody wrote."""
        return (
            self.damage is not None
            and self.is_damaged(self.damage.group)
            and not self.host.is_stopped
        )

    def is_damaged(self, group: GroupId) -> bool:
        """Whether it has a state of `group` that nobody wrote; it may be about to stop for that."""
        return (
            self.damage is not None
            and self.damage.group == group
            and self.running is not None
            and self.damage.is_in(self.engine)
        )

    def has_waited_for_disk(self, since_ns: int) -> bool:
        """Whether its disk has not answered in time, then or later."""
        worker, loop = self.world.log_worker, self.loop
        if worker is None or loop is None:
            return False
        ago_s = (self.kernel.now_ns - since_ns) / NS_PER_S * self.rate
        return worker.has_kept_waiting(loop.time() - ago_s)

    def observe(self, hook: str, *arguments: object) -> None:
        """Calls that hook of all checkers."""
        self._cluster.observers.tell_of(self, hook, *arguments)

    def caller(self) -> Caller:
        """See Machine."""
        return Caller(f"{self.name}:1", node=self.settings.node_id)

    # Its lives

    def start(self) -> None:
        """Starts the process; whether the node comes up is seen later."""
        if self.state is not State.DOWN:
            return
        self.note_change("start")
        self.state = State.RUNNING
        self.may_fail = False
        self.is_on = True
        loop = self.new_process()
        loop.spawn(self._live(loop))

    def crash(self) -> None:
        """The power goes: what was not synced is gone, but for what got through."""
        if self._end("crash", power_is_on=False):
            self.is_on = False
            self.server = None
            self.files.crash(self.world.disk_random)

    def kill(self) -> None:
        """Only the process ends: what was written stays, and the system closes its connections."""
        if self._end("kill", power_is_on=True):
            self._leave_to_system()

    def stop(self) -> None:
        """Asks the process to end, as SIGTERM does; it may take its time."""
        node, loop = self.running, self.loop
        if node is not None and loop is not None and self.state is State.RUNNING:
            self.note_change("stop")
            loop.spawn(self._life.stop(node, loop))

    def lose(self, reason: str) -> None:
        """The machine is gone for good."""
        self.wipe(reason)
        self.state = State.LOST
        self.is_on = False

    def wipe(self, reason: str) -> None:
        """Nothing is left of its data."""
        self.note("lose", reason)
        self.crash()
        self.is_rotten = False
        self.files = MemoryFileSystem()
        self.engine = SimulatedEngine()

    def pause(self) -> None:
        """Holds the process, like SIGSTOP."""
        if self.state is State.RUNNING and self.loop is not None:
            self.note_change("pause")
            self.state = State.PAUSED
            self.loop.pause()

    def resume(self) -> None:
        """Lets it go on."""
        if self.state is State.PAUSED and self.loop is not None:
            self.note_change("resume")
            self.held_ns = self.kernel.now_ns
            self.state = State.RUNNING
            self.loop.resume()

    def move(self, address: str) -> None:
        """Gives the machine another address, and tells its next process so, but nobody else."""
        self.note("move", address)
        nodes = self.settings.initial_nodes
        if not self.settings.join:
            nodes = {**nodes, self.name: address}
        owners, before = self._cluster.owners, self.settings.advertised_address
        if owners.get(before) == self.name:
            del owners[before]
        owners[address] = self.name
        self.settings = self.settings.model_copy(update={"initial_nodes": nodes, "listen": address})

    def learn_of(self, other: SimulatedNode) -> None:
        """Names `other` in its settings, for its next process."""
        address = other.settings.advertised_address
        self.note("learn", other.name, address)
        if self.settings.join:
            changes: dict[str, object] = {"join": (*self.settings.join, address)}
        else:
            changes = {"initial_nodes": {**self.settings.initial_nodes, other.name: address}}
        self.settings = self.settings.model_copy(update=changes)

    def jump(self, ahead_s: float) -> None:
        """The clock of its process goes ahead at once."""
        if self.loop is not None:
            self.changed_ns = self.held_ns = self.kernel.now_ns
            self.loop.jump(ahead_s)

    def note_change(self, how: str, *fields: Field) -> None:
        """Its process is another one from now on, or does something else."""
        self.changed_ns = self.kernel.now_ns
        self.note(how, *fields)

    def _end(self, how: str, *, power_is_on: bool) -> bool:
        """Ends the process without warning, if there is one."""
        if self.state not in (State.RUNNING, State.PAUSED):
            return False
        self.note_change(how)
        if self.is_up:
            self.observe("on_crash")
        if self.world.log_worker is not None:
            self.world.log_worker.break_off()
        self.end_process(power_is_on=power_is_on)
        self.running = None
        self.state = State.DOWN
        return True

    def exit(self, loop: ProcessLoop) -> None:
        """The process of `loop` has ended by itself."""
        if self.loop is loop and self.state is State.RUNNING:
            self.note_change("exit")
            self.end_process()
            self.running = None
            self.state = State.DOWN
            self._leave_to_system()
            self._cluster.on_exit(self)

    async def _live(self, loop: ProcessLoop) -> None:
        """As a process does: where data are damaged, the next life begins at once."""
        while await self._life.live(loop):
            pass

    def _leave_to_system(self) -> None:
        """The process has ended; its system has not."""
        self.files.restart()
        server, self.server = self.server, None
        if server is not None:
            server.end_connections()
