"""Emulates nodes of older releases, using the current code.

An emulated node announces the feature level of its release. The run fails if the node is sent
anything that its release could not read. `make test-upgrade` tests the actual releases.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from kvstore.cluster.ids import META_GROUP, REPLICA_MAX
from kvstore.cluster.levels import MERGED_SCANS, VERSIONED_RULES
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.raft.configuration_format import decode_configuration
from kvstore.cluster.raft.messages import AppendRequest, Entry, EntryKind
from kvstore.codec.command import OPERATIONS, decode_command
from kvstore.codec.meta import decode_meta_command, encode_meta_command
from kvstore.codec.peer.host_messages import KeepAliveReply, ReportRequest
from kvstore.codec.peer.scrub import is_mark
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.status import CallFailed
from kvstore.net.wire.peer import decode_peer_batch
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import SimulatedServer, StreamKey

_KNOWN_MESSAGE_KINDS: Final = frozenset({*range(1, 13), *range(15, 20)})
"""The kinds of peer message that release 0.1.0 knows."""
_KNOWN_META_COMMANDS: Final = frozenset(
    {"BootstrapCluster", "SetPreferredLeaders", "RecordIncarnations", "ReplaceReplica"}
)
"""The commands of the meta group that release 0.1.0 knows."""
_FIELD_NUMBERS_MAX: Final = {pb.Round: 8, pb.CommonMessages: 4, pb.Message: 19}
"""The highest known field of each message. An introduction may have more, which are ignored, as
are a batch's traces and probes."""


class OldReleaseServer(SimulatedServer):
    """The server of a simulated node that stands in for an older release.

    It fails the simulation if it receives input that the older release could not read.
    """

    def __init__(self, loop: ProcessLoop, machine: str, level: int) -> None:
        super().__init__(loop, machine)
        self._level = level
        self._checked_batches: set[bytes] = set()

    def receive_batch(self, key: StreamKey, method: str, data: bytes) -> CallFailed | None:
        """Checks that the older release could read a peer's message batch, then delivers it."""
        if data not in self._checked_batches:
            self._checked_batches.add(data)
            message = pb.Round.FromString(data)
            for unknown in [
                *_unknown_at_level(message, self._level),
                *(() if self._level else _unknown_at_level_0(message)),
            ]:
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
    for group, decoded in decode_peer_batch(message):
        if isinstance(decoded, KeepAliveReply) and level < VERSIONED_RULES:
            yield "a reply to a keep-alive"
        if isinstance(decoded, ReportRequest) and level < MERGED_SCANS:
            yield "a request for a report"
        if group != META_GROUP and isinstance(decoded, AppendRequest):
            for entry in decoded.entries:
                if entry.kind is EntryKind.NORMAL and entry.data and not is_mark(entry):
                    yield from _unknown_in_command(entry.data, level)


def _unknown_in_command(data: bytes, level: int) -> Iterator[str]:
    """Yields the parts of an encoded command that came with a higher feature level than `level`."""
    command = decode_command(data)
    if command.rules and level < VERSIONED_RULES:
        yield "a command with versioned rules"
    for kind in sorted(set(command.kinds)):
        if OPERATIONS[kind].level > level:
            yield f"an operation of kind {kind}"


def _unknown_at_level_0(message: pb.Round) -> Iterator[str]:
    """Yields the parts of a peer's message batch that release 0.1.0 does not know."""
    # The types of protobuf messages are unknown when the package is compiled.
    parts: tuple[Any, ...] = (message, message.common, *message.messages)
    for part in parts:
        for field, _ in part.ListFields():
            if field.number > _FIELD_NUMBERS_MAX[type(part)]:
                yield f"field {field.name}"
    for each in message.messages:
        if each.kind not in _KNOWN_MESSAGE_KINDS:
            yield f"message kind {each.kind}"
        elif each.configuration:
            yield from _unknown_in_members(each.configuration)
    for group, decoded in decode_peer_batch(message):
        if isinstance(decoded, AppendRequest):
            for entry in decoded.entries:
                yield from _unknown_in_entry(entry, is_meta=group == META_GROUP)


def _unknown_in_entry(entry: Entry, *, is_meta: bool) -> Iterator[str]:
    """Yields the parts of a log entry that release 0.1.0 does not know."""
    if entry.kind > EntryKind.MEMBERSHIP:
        yield f"an entry of kind {entry.kind}"
    elif entry.kind is EntryKind.MEMBERSHIP:
        yield from _unknown_in_members(entry.data)
    elif is_meta and entry.data and not is_mark(entry):
        command = decode_meta_command(entry.data)
        if type(
            command
        ).__name__ not in _KNOWN_META_COMMANDS or b'"format":3' in encode_meta_command(command):
            yield f"the command {command}"


def _unknown_in_members(configuration: bytes) -> Iterator[str]:
    """Yields a description of the members in an encoded Raft `configuration`, if any member
    id is too large for release 0.1.0 to read.
    """
    members = decode_configuration(configuration).members
    if any(member > REPLICA_MAX for member in members):
        yield f"the members {sorted(members)}"
