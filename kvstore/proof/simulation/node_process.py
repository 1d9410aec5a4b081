"""The process of a simulated node."""

from typing import Final

from kvstore.cluster.errors import LAST_COPY
from kvstore.errors import (
    ConfigurationError,
    CorruptionError,
    IncarnationEnded,
    KVStoreError,
)
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.cluster_machines import ClusterMachines
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.node_checks import is_out_of_space, is_scrub_report_of, may_stop
from kvstore.proof.simulation.node_environment import NodeEnvironment
from kvstore.proof.simulation.quorums import QuorumTracker
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.server.node.joining.auto_join import resolve_auto_join
from kvstore.server.node.node import Node
from kvstore.server.node.recovery.service import NodeFrozen

_REFUSALS_MAX: Final = 2
"""How often a removed node is restarted and refused before its machine is destroyed."""


class NodeProcess:
    """Runs the real node, and checks that it refuses to start, or exits, only for good reason."""

    def __init__(
        self,
        machine: SimulatedNode,
        environment: NodeEnvironment,
        cluster: ClusterMachines,
        quorums: QuorumTracker,
    ) -> None:
        self._environment = environment
        self._quorums = quorums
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
        dependencies = self._environment.dependencies(loop)
        try:
            settings, decision = await resolve_auto_join(settings, dependencies)
            node = await Node.start(settings, dependencies, decision)
        except (KVStoreError, OSError) as problem:
            return self._on_start_failed(problem)
        machine.running = node
        machine.has_failed_to_start = False
        self._environment.forget_roles()
        machine.record_state_change("up", node.me)
        if node.me != machine.replica_id:
            machine.is_outdated_copy = False
        if machine.is_up:
            # Every start detects damage in the log, and this start found none.
            machine.has_bit_rot = (
                machine.has_bit_rot and node.me == machine.replica_id and machine.engine.has_bit_rot
            )
            if node.me != machine.replica_id:
                machine.replica_id, machine.damage = node.me, None
            machine.rejoins = False
            machine.notify_checkers("on_start")
            loop.spawn(self._find_address(node))
        self._environment.schedule_flush(node)
        failure = await node.failed
        if not isinstance(failure, NodeFrozen):
            self._on_node_failed(failure)
        await node.abandon()
        if isinstance(failure, CorruptionError | NodeFrozen):
            machine.running = None
            return True
        machine.exit(loop)
        return False

    async def _find_address(self, node: Node) -> None:
        """Has the node confirm its own address, and fails the run if the node cannot."""
        machine = self._machine
        try:
            await node.confirm_address()
        except ConfigurationError as problem:
            machine.kernel.fail(Violation("nodes start again", f"{machine.name}: {problem}"))

    async def stop(self, node: Node, loop: ProcessLoop) -> None:
        """Stops the node gracefully and exits, as the real process does on SIGTERM."""
        await node.stop()
        self._machine.exit(loop)

    def _on_start_failed(self, problem: Exception) -> bool:
        """Checks why the node refused to start, and returns whether to start it again at once.

        A refusal is legitimate if the data is corrupt or may be the last copy, if the disk fails,
        or if the node was removed. Any other refusal raises Violation.
        """
        if isinstance(problem, IncarnationEnded):  # a frozen node has learned of its removal
            self._on_node_failed(problem)
            if self._machine.loop is not None:
                self._machine.exit(self._machine.loop)
            return False
        machine = self._machine
        machine.record("refuse", type(problem).__name__)
        machine.log("refuse", str(problem))
        is_last_copy = isinstance(problem, ConfigurationError) and LAST_COPY in str(problem)
        if isinstance(problem, CorruptionError) and (
            machine.has_bit_rot
            or is_scrub_report_of(machine.damage, problem)
            or self._has_no_log_yet()
        ):
            return True
        machine.has_failed_to_start = machine.may_fail or is_out_of_space(problem)
        is_unusable = machine.has_bit_rot or machine.is_outdated_copy or machine.damage is not None
        discards_data = is_unusable or machine.rejoins
        # A partition may have lost replicas since the node was marked expendable.
        is_expendable = machine.is_expendable and self._quorums.has_quorums_without(machine.name)
        if isinstance(problem, ConfigurationError) and self._cluster.is_removed(machine):
            machine.destroy("removed")
        elif discards_data and is_last_copy and not is_expendable:
            machine.destroy("last copy")
        elif (machine.may_fail or is_out_of_space(problem)) and not isinstance(
            problem, CorruptionError
        ):
            if machine.loop is not None:
                machine.exit(machine.loop)
        else:
            raise Violation("nodes start again", f"{machine.name}: {problem!r}") from problem
        return False

    def _on_node_failed(self, problem: BaseException) -> None:
        """Records why the node stopped itself. Raises Violation if it had no good reason."""
        machine = self._machine
        machine.record("stop itself", type(problem).__name__)
        machine.log("stop itself", str(problem))
        if isinstance(problem, IncarnationEnded) and machine.is_wiped_impostor:
            machine.is_wiped_impostor, machine.rejoins = False, True
            return
        if isinstance(problem, IncarnationEnded) and self._cluster.is_removed(machine):
            machine.refusals += 1
            if machine.refusals > _REFUSALS_MAX:
                machine.destroy("removed")
            return
        if not may_stop(machine, problem):
            raise Violation("nodes go on", f"{machine.name}: {problem!r}") from problem
        quorums = self._quorums
        if isinstance(problem, CorruptionError) and machine.name not in quorums.rebuilding:
            # A scrub blamed the node for damage that has since been overwritten. The node has given
            # up its incarnation anyway.
            quorums.expect_rebuilding(machine.name)

    def _has_no_log_yet(self) -> bool:
        """Returns whether the node's last start on fresh data failed before it created its log.

        The next start then finds the log missing, and rightly treats the data as lost.
        """
        machine = self._machine
        is_new = not machine.replica_id or machine.name in self._quorums.rebuilding
        return machine.has_failed_to_start and is_new
