"""Raises the revisions of partitions, so that fencing tokens keep growing after a restore.

Skipping revisions loses no change, so running watches continue. Only an admin may raise a
revision above the current time in microseconds (cluster/revisions.py). This limit keeps other
callers from exhausting the revisions or spoiling a later restore.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from kvstore.cluster.ids import group_of
from kvstore.codec.command import Floors, OperationKind, encode_command, encode_floors
from kvstore.errors import InvalidArgument, PermissionDenied, ResourceExhausted, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.security.access import Rights
from kvstore.server.replica.requests import SectionStatus, WriteRequest
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT
from kvstore.server.service.kv.batch import BatchReply
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import Context, time_left_s

FLOOR_MAX: Final = 1 << 62
"""The highest revision that a caller may skip to. About as many revisions remain between this limit
and the largest fencing token."""
CLOCK_SKEW_S: Final = 60
"""How far past this node's clock a caller without admin rights may raise the revisions."""
CALLS_MAX: Final = 4
"""The most calls that a node serves at once. Each proposes one entry per partition."""

_KINDS: Final = bytes((OperationKind.RAISE_FLOORS,))


class RevisionService:
    """Serves Admin.RaiseRevisions, which makes revisions skip ahead so that fencing tokens keep
    growing after a restore."""

    def __init__(self, this_node: NodeContext, wall_ms: Callable[[], int]) -> None:
        self._this_node = this_node
        self._wall_ms = wall_ms
        self._calls = asyncio.Semaphore(CALLS_MAX)

    async def raise_revisions(
        self, request: pb.RaiseRevisionsRequest, context: Context
    ) -> pb.RaiseRevisionsResponse:
        """Advances the revisions of the partitions that this node leads to the requested minimum,
        and returns the partitions that have applied it."""
        self._check(request)
        if self._calls.locked():
            raise ResourceExhausted(f"this node is already serving {CALLS_MAX} such calls")
        async with self._calls:
            floors = Floors(request.floor, request.floor if request.refuse_older_tokens else 0)
            raised = await self._propose(floors, time_left_s(context))
        return pb.RaiseRevisionsResponse(partition_ids=raised)

    def _check(self, request: pb.RaiseRevisionsRequest) -> None:
        if not self._this_node.partitions:
            raise Unavailable("the cluster is still starting")
        if request.floor > FLOOR_MAX:
            raise InvalidArgument(f"floor is {request.floor}; the limit is {FLOOR_MAX}")
        caller = CALLER_CONTEXT.get()
        if caller is None or caller.rights is None or caller.is_cluster_member:
            return
        if reason := denial_reason(request, caller.rights, self._wall_ms()):
            raise PermissionDenied(reason)

    async def _propose(self, floors: Floors, timeout_s: float) -> list[int]:
        """Proposes the minimum revisions `floors` in every partition that this node leads, and
        returns the partitions that have applied them."""
        this_node = self._this_node
        led = [
            partition for partition, leader in this_node.leaders().items() if leader == this_node.me
        ]
        if not led:
            return []
        command = encode_command(_KINDS, [b""], [encode_floors(floors)])
        reply = BatchReply(asyncio.get_running_loop().create_future(), len(led))
        ticks = int(timeout_s * 1000 / this_node.tick_ms)
        for slot, partition in enumerate(led):
            this_node.host.write(group_of(partition), WriteRequest(reply, slot, command), ticks)
        await reply.done
        answers = zip(led, reply.results, strict=True)
        return [each for each, answer in answers if answer and answer.status is SectionStatus.OK]


def denial_reason(request: pb.RaiseRevisionsRequest, rights: Rights, wall_ms: int) -> str:
    """Returns why a caller with `rights` may not make `request`, or "" if the caller may."""
    if rights.is_admin:
        return ""
    if request.floor > (wall_ms + CLOCK_SKEW_S * 1000) * 1000:
        return (
            "only an admin may raise revisions beyond the node's time in microseconds: check the"
            " clocks of this machine and of the nodes"
        )
    # Such a user can already shut out the holder of any lock, by writing with a higher token.
    if request.refuse_older_tokens and not rights.writes.has_all_keys:
        return "only an admin, or a user who may write all keys, may have older tokens refused"
    return ""
