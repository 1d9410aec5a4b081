"""Emulates nodes of the previous release, using the current code.

An emulated node announces the feature level of its release. The run fails if the node is sent
anything that its release could not read. `make test-upgrade` tests the actual release.
"""

from collections.abc import Iterator

from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.levels import EXACT_FENCES, ROWS
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.raft.messages import AppendRequest, EntryKind
from kvstore.codec.change import ACTIONS, decode_change
from kvstore.codec.command import OPERATIONS, Command, OperationKind, decode_command, rules_at
from kvstore.codec.peer.scrub import is_mark
from kvstore.codec.steps import transaction_in
from kvstore.codec.transaction import Subject
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.status import CallFailed
from kvstore.net.wire.peer import decode_peer_batch
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import SimulatedServer, StreamKey


class OldReleaseServer(SimulatedServer):
    """The server of a simulated node that stands in for the previous release.

    It fails the simulation if it receives input that that release could not read.
    """

    def __init__(self, loop: ProcessLoop, machine: str, level: int) -> None:
        super().__init__(loop, machine)
        self._level = level
        self._checked_batches: set[bytes] = set()

    def receive_batch(self, key: StreamKey, method: str, data: bytes) -> CallFailed | None:
        """Checks that that release could read a peer's message batch, then delivers it."""
        if data not in self._checked_batches:
            self._checked_batches.add(data)
            message = pb.Round.FromString(data)
            for unknown in _unknown_at_level(message, self._level):
                self.loop.kernel.fail(
                    Violation("old nodes understand", f"{self.machine} is sent {unknown}")
                )
        return super().receive_batch(key, method, data)

    def check_map_level(self, cluster_map: ClusterMap | None) -> None:
        """Checks that this node supports the feature level of its applied cluster map."""
        if cluster_map is not None and cluster_map.level > self._level:
            raise Violation("old nodes understand", f"{self.machine} has a map of a later level")


def _unknown_at_level(message: pb.Round, level: int) -> Iterator[str]:
    """Yields the parts of a peer's batch that came with a higher feature level than `level`."""
    if level < ROWS and message.HasField("rows"):
        yield "packed rows"
    for group, decoded in decode_peer_batch(message):
        if group != META_GROUP and isinstance(decoded, AppendRequest):
            for entry in decoded.entries:
                if entry.kind is EntryKind.NORMAL and entry.data and not is_mark(entry):
                    yield from _unknown_in_command(decode_command(entry.data), level)


def _unknown_in_command(command: Command, level: int) -> Iterator[str]:
    if command.rules > rules_at(level):
        yield f"a command with rules {command.rules}"
    for kind, argument in zip(command.kinds, command.arguments, strict=True):
        yield from _unknown_in_operation(kind, argument, level)


def _unknown_in_operation(kind: int, argument: bytes, level: int) -> Iterator[str]:
    if OPERATIONS[kind].level > level:
        yield f"an operation of kind {kind}"
    if kind == OperationKind.CHANGE:
        change = decode_change(argument)
        if ACTIONS[change.action].level > level:
            yield f"a change with action {change.action.value}"
        if change.fence is not None and change.fence.is_exact and level < EXACT_FENCES:
            yield "a change with an exact fence"
    elif (transaction := transaction_in(kind, argument)) is not None:
        subjects = [each.subject for each in transaction.comparisons]
        if Subject.HOLDER in subjects and level < EXACT_FENCES:
            yield "a comparison of a lock's holder"
        for branch in (transaction.then, transaction.otherwise):
            for inner, its_argument in zip(branch.kinds, branch.arguments, strict=True):
                yield from _unknown_in_operation(inner, its_argument, level)
