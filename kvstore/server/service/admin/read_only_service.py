"""Serves `Admin.ReadOnly`, which sets, lifts and lists read-only prefixes.

A node acts for the partitions that it leads. The caller first asks for their versions, and then
sends its change with those versions (codec/read_only.py).
"""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from kvstore.cluster.ids import partition_of
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.limits import KEY_BYTES_MAX
from kvstore.codec.read_only import (
    PREFIXES_MAX,
    REASON_BYTES_MAX,
    ReadOnlyChange,
    ReadOnlyPrefix,
    encode_read_only_change,
)
from kvstore.codec.scan import prefix_end
from kvstore.errors import InvalidArgument, PermissionDenied, ResourceExhausted
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionStatus, WriteRequest
from kvstore.server.service.admin.meta_calls import permanent_refusal
from kvstore.server.service.auth import audit
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT, current_user, describe_range
from kvstore.server.service.kv.batch import BatchReply
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import Context, time_left_s
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.read_only import forbids_transaction

CALLS_MAX: Final = 8
"""The most calls of one user that a node serves at once. Each has a request per partition."""

_PATH: Final = "/kvstore.v1.Admin/ReadOnly"
_KINDS: Final = bytes((OperationKind.READ_ONLY,))


class ReadOnlyService:
    """Changes and reports the read-only prefixes of the partitions that this node leads."""

    def __init__(self, this_node: NodeContext) -> None:
        self._this_node = this_node
        self._calls = Counter[str]()

    async def read_only(self, request: pb.ReadOnlyRequest, context: Context) -> pb.ReadOnlyResponse:
        """Applies the request's change to the partitions whose version it names, and reports the
        state of each partition whose leadership a majority confirms."""
        entry = _checked_entry(request)
        user = current_user()
        if self._calls[user] >= CALLS_MAX:
            raise ResourceExhausted(f"this node is already serving {CALLS_MAX} such calls")
        self._calls[user] += 1
        try:
            states, problem = await self._submit(request, entry, time_left_s(context))
        finally:
            self._calls -= Counter([user])
        return pb.ReadOnlyResponse(
            partitions=[_report(state, entry, request.lift) for state in states],
            prefixes=visible_prefixes(states),
            problem=problem,
        )

    async def _submit(
        self, request: pb.ReadOnlyRequest, entry: ReadOnlyPrefix | None, timeout_s: float
    ) -> tuple[list[PartitionState], str]:
        """Proposes the change in the partitions that are at the requested version, and confirms the
        leadership of the others. Returns the states that are up to date now, and the reason why
        some are not."""
        host, ticks = self._this_node.host, int(timeout_s * 1000 / self._this_node.tick_ms)
        led = led_states(host.replicas.values())
        if not led:
            return [], ""
        commands = [_command(state, entry, request.lift, request.versions) for state in led]
        caller = CALLER_CONTEXT.get()
        if any(commands) and caller is not None and caller.rights is not None:
            audit.log_admin_call(caller, _PATH, request)
        reply = BatchReply(asyncio.get_running_loop().create_future(), len(led))
        for slot, (state, command) in enumerate(zip(led, commands, strict=True)):
            if command is None:
                host.read(state.group, ReadRequest(reply, slot, []), ticks)
            else:
                host.write(state.group, WriteRequest(reply, slot, command), ticks)
        await reply.done
        results = [each for each in reply.results if each is not None]
        states = [
            state
            for state, each in zip(led, results, strict=True)
            if each.status is SectionStatus.OK
        ]
        return states, next((each.detail for each in results if each.detail), "")


def led_states(replicas: Iterable[Replica]) -> list[PartitionState]:
    """Returns the states of the partitions among `replicas` that this node believes it leads."""
    return [each.state for each in replicas if each.is_leader and each.state is not None]


def visible_prefixes(states: Iterable[PartitionState]) -> list[pb.ReadOnlyPrefix]:
    """Returns the read-only prefixes of `states` that concern keys which the caller may use."""
    caller = CALLER_CONTEXT.get()
    rights = None if caller is None or caller.is_cluster_member else caller.rights
    entries = dict.fromkeys(entry for state in states for entry in state.read_only.entries)
    return [
        pb.ReadOnlyPrefix(prefix=each.prefix, owner=each.owner, reason=each.reason)
        for each in entries
        if rights is None
        or rights.is_admin
        or rights.reads.has_any_with(each.prefix)
        or rights.writes.has_any_with(each.prefix)
    ]


def _checked_entry(request: pb.ReadOnlyRequest) -> ReadOnlyPrefix | None:
    """Returns the prefix to set or lift, if any. Raises InvalidArgument and PermissionDenied."""
    if not request.HasField("change"):
        return None
    entry = ReadOnlyPrefix(request.change.prefix, request.change.owner, request.change.reason)
    for name, size, limit in (
        ("prefix", len(entry.prefix), KEY_BYTES_MAX),
        ("owner", len(entry.owner), KEY_BYTES_MAX),
        ("reason", len(entry.reason.encode()), REASON_BYTES_MAX),
    ):
        if size > limit:
            raise InvalidArgument(f"{name} has {size} bytes; the limit is {limit}")
    if not entry.reason.isprintable():
        raise InvalidArgument("reason must be one line of printable characters")
    _authorize(entry.prefix)
    return entry


def _authorize(prefix: bytes) -> None:
    """Raises PermissionDenied unless the caller may write all of `prefix`."""
    caller = CALLER_CONTEXT.get()
    if caller is None or caller.rights is None:
        return
    end = prefix_end(prefix)
    is_admin = caller.rights.is_admin or caller.is_cluster_member
    if not is_admin and not caller.rights.writes.has_range(prefix, end):
        raise PermissionDenied(
            f"user {caller.caller.user} may not write {describe_range(prefix, end)}"
        )


def _command(
    state: PartitionState, entry: ReadOnlyPrefix | None, is_lift: bool, versions: Mapping[int, int]
) -> bytes | None:
    """Returns the command that changes `state`, or None unless `versions` has its version."""
    version = state.read_only.version
    if entry is None or versions.get(partition_of(state.group)) != version:
        return None
    if not is_lift and not state.read_only.has_room_for(entry.prefix):
        raise permanent_refusal(
            f"{PREFIXES_MAX} prefixes are read-only, which is the limit: see `kvstore status`"
        )
    argument = encode_read_only_change(ReadOnlyChange(version, entry, is_lift))
    return encode_command(_KINDS, [b""], [argument])


def _report(
    state: PartitionState, entry: ReadOnlyPrefix | None, is_lift: bool
) -> pb.ReadOnlyPartition:
    """Returns the version of a partition, and how far the change of `entry` has taken effect."""
    entries = state.read_only.entries
    report = pb.ReadOnlyPartition(
        partition_id=partition_of(state.group), version=state.read_only.version
    )
    if entry is not None and is_lift:
        report.has_change = all(each.prefix != entry.prefix for each in entries)
    elif entry is not None:
        writers = state.intents.written_between(entry.prefix, prefix_end(entry.prefix))
        report.has_change = entry in entries
        report.has_earlier_writers = any(
            forbids_transaction(entry, each.step.transaction) for each in writers
        )
    return report
