"""Reports to the meta group that a partition's move has ended (Admin.EndMove).

The partition's leader repeats the report until the cluster map has changed.
"""

import asyncio
from typing import Final

import structlog

from kvstore.cluster.ids import MemberId, PartitionId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import EndMove
from kvstore.errors import KVStoreError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method
from kvstore.server.service.admin.meta_calls import MetaCalls
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT
from kvstore.server.service.rpc.handlers import Context

END_MOVE: Final = Method(pb.EndMoveRequest, pb.EndMoveResponse)

_log: Final = structlog.get_logger("kvstore.node")


class MoveEndReporter:
    """Reports to the meta group that a partition has finished moving between nodes, and serves such
    reports (Admin.EndMove)."""

    def __init__(self, calls: MetaCalls) -> None:
        self._calls = calls
        self._in_flight: dict[PartitionId, asyncio.Task[None]] = {}

    def report(self, command: EndMove) -> None:
        """Reports a finished move to the leader of the meta group, which may be this node.

        Does nothing while an earlier report for the same partition is in flight.
        """
        if command.partition not in self._in_flight:
            task = asyncio.get_running_loop().create_task(self._send_report(command))
            self._in_flight[command.partition] = task
            task.add_done_callback(lambda _task: self._in_flight.pop(command.partition))

    async def _send_report(self, command: EndMove) -> None:
        # The round that found the end of the move may have begun in a user's call, whose context
        # this task inherits. The leader of the meta group would refuse a report from that user.
        CALLER_CONTEXT.set(None)
        request = pb.EndMoveRequest(
            partition_id=command.partition,
            old_member_id=command.old,
            new_member_id=command.new,
            cancelled_at=command.cancelled_at,
        )
        try:
            await self._calls.run_on_leader(END_MOVE, request, self._propose_end)
        except KVStoreError as problem:
            _log.debug("the end of a move is not in the map yet", reason=str(problem))

    async def end_move(self, request: pb.EndMoveRequest, _context: Context) -> pb.EndMoveResponse:
        """Proposes to record the end of a move in the cluster map."""
        return await self._calls.run_on_leader(END_MOVE, request, self._propose_end)

    async def _propose_end(
        self, _cluster_map: ClusterMap, request: pb.EndMoveRequest
    ) -> pb.EndMoveResponse:
        command = EndMove(
            PartitionId(request.partition_id),
            MemberId(request.old_member_id),
            MemberId(request.new_member_id),
            request.cancelled_at,
        )
        # The partition's leader learns from the map whether the command took effect.
        await self._calls.propose(command, lambda _newest: True)
        return pb.EndMoveResponse()

    async def close(self) -> None:
        """Cancels the reports that are still being sent."""
        calls = list(self._in_flight.values())
        for call in calls:
            call.cancel()
        await asyncio.gather(*calls, return_exceptions=True)
