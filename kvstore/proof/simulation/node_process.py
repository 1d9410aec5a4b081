"""The process of a simulated node."""

from __future__ import annotations

from typing import Final

from kvstore.errors import (
    ConfigurationError,
    CorruptionError,
    IncarnationEnded,
    KVStoreError,
)
from kvstore.node.node import Node
from kvstore.node.recovery.service import Frozen
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.node_world import World
from kvstore.proof.simulation.reasons import is_out_of_space, may_stop, was_named
from kvstore.proof.simulation.roster import Roster
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.soundness import Soundness

_REFUSALS: Final = 2
"""How often a removed node is restarted and refused before its machine is destroyed."""


class NodeProcess:
    """Runs the real node, and checks that it refuses to start, or exits, only for good reason."""

    def __init__(
        self, machine: SimulatedNode, world: World, cluster: Roster, soundness: Soundness
    ) -> None:
        self._world = world
        self._soundness = soundness
        self._machine = machine
        self._cluster = cluster

    async def run(self, loop: ProcessLoop) -> None:
        """Runs the node and, like the real process, restarts it at once if its data is corrupt."""
        while await self._run_once(loop):
            pass

    async def _run_once(self, loop: ProcessLoop) -> bool:
        """Runs the node until it stops, and returns whether to restart it at once.

        That is needed if its data is corrupt, or if a recovery has frozen it.
        """
        machine = self._machine
        settings = machine.settings.model_copy(update={"rejoin": machine.rejoins})
        try:
            node = await Node.start(settings, self._world.seams(loop))
        except (KVStoreError, OSError) as problem:
            return self._on_refused(problem)
        machine.running = node
        machine.has_failed_to_begin = False
        self._world.forget_roles()
        machine.note_change("up", node.me)
        if not machine.is_stranger:
            # Every start detects damage in the log, and this start found none.
            machine.is_rotten = (
                machine.is_rotten and node.me == machine.replica_id and machine.engine.is_rotten
            )
            if node.me != machine.replica_id:
                machine.replica_id, machine.damage = node.me, None
            machine.rejoins = False
            machine.observe("on_start")
            loop.spawn(self._find_address(node))
        self._world.flush_later(node)
        failure = await node.failed
        if not isinstance(failure, Frozen):
            self._on_stopped_itself(failure)
        await node.abandon()
        if isinstance(failure, CorruptionError | Frozen):
            machine.running = None
            return True
        machine.exit(loop)
        return False

    async def _find_address(self, node: Node) -> None:
        """Runs the node's check of its own address, and fails the run if that is refused."""
        machine = self._machine
        try:
            await node.find_address()
        except ConfigurationError as problem:
            machine.kernel.fail(Violation("nodes start again", f"{machine.name}: {problem}"))

    async def stop(self, node: Node, loop: ProcessLoop) -> None:
        """Stops the node gracefully and exits, as the real process does on SIGTERM."""
        await node.stop()
        self._machine.exit(loop)

    def _on_refused(self, problem: Exception) -> bool:
        """Checks why the node refused to start, and returns whether to start it again at once.

        A refusal is legitimate if the data is corrupt or may be the last copy, if the disk fails,
        or if the node was removed. Any other refusal raises Violation.
        """
        machine = self._machine
        machine.note("refuse", type(problem).__name__)
        machine.say("refuse", str(problem))
        is_last_copy = isinstance(problem, ConfigurationError) and "last copy" in str(problem)
        if isinstance(problem, CorruptionError) and (
            machine.is_rotten or was_named(machine.damage, problem) or self._has_no_log_yet()
        ):
            return True
        machine.has_failed_to_begin = machine.may_fail or is_out_of_space(problem)
        gives_up = machine.is_rotten or machine.rejoins or machine.damage is not None
        # A partition may have lost replicas since the node was marked expendable.
        is_expendable = machine.is_expendable and self._soundness.can_do_without(machine.name)
        if isinstance(problem, ConfigurationError) and self._cluster.is_removed(machine):
            machine.lose("removed")
        elif gives_up and is_last_copy and not is_expendable:
            machine.lose("last copy")
        elif (machine.may_fail or is_out_of_space(problem)) and not isinstance(
            problem, CorruptionError
        ):
            if machine.loop is not None:
                machine.exit(machine.loop)
        else:
            raise Violation("nodes start again", f"{machine.name}: {problem!r}") from problem
        return False

    def _on_stopped_itself(self, problem: BaseException) -> None:
        """Records why the node stopped itself. Raises Violation if it had no good reason."""
        machine = self._machine
        machine.note("stop itself", type(problem).__name__)
        machine.say("stop itself", str(problem))
        if isinstance(problem, IncarnationEnded) and machine.is_stranger:
            machine.is_stranger, machine.rejoins = False, True
            return
        if isinstance(problem, IncarnationEnded) and self._cluster.is_removed(machine):
            machine.refusals += 1
            if machine.refusals > _REFUSALS:
                machine.lose("removed")
            return
        if not may_stop(machine, problem):
            raise Violation("nodes go on", f"{machine.name}: {problem!r}") from problem
        soundness = self._soundness
        if isinstance(problem, CorruptionError) and machine.name not in soundness.rebuilding:
            # A scrub blamed the node for damage that has since been overwritten. The node has given
            # up its incarnation anyway.
            soundness.expect_rebuilding(machine.name)

    def _has_no_log_yet(self) -> bool:
        """Returns whether the node's last start on fresh data failed before it created its log.

        The next start then finds the log missing, and rightly treats the data as lost.
        """
        machine = self._machine
        is_new = not machine.replica_id or machine.name in self._soundness.rebuilding
        return machine.has_failed_to_begin and is_new
