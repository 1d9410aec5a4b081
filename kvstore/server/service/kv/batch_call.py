"""One admitted `Batch` call, from the submission of its requests to its response."""

import asyncio
from collections.abc import Callable
from typing import Final

from kvstore.errors import KVStoreError
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.http2.handler import PendingResponse
from kvstore.server.replica.requests import Request
from kvstore.server.replica.traces import TracedRequest
from kvstore.server.service.callers import CallerLoad
from kvstore.server.service.kv.batch import BatchReply, response_of, start_traces
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import as_status

_TICKET_WAIT_S_MAX: Final = 10.0
_TIMED_BYTES_MAX: Final = 64 << 10
"""A larger call is slow because of its size, so its time says nothing about the node's delay."""


class BatchCall(PendingResponse):
    """A `Batch` call in progress: tracks its requests and results, and builds its response.

    It counts against the node's admission limits until `response` or `abandon` is called.
    """

    __slots__ = (
        "_caller",
        "_count",
        "_peer",
        "_request",
        "_requests",
        "_size",
        "_this_node",
        "_traced",
        "began_s",
        "reply",
    )

    def __init__(
        self,
        this_node: NodeContext,
        request: pb.BatchRequest,
        peer: str,
        size: int,
        reserve: Callable[[int], bool],
        caller: CallerLoad,
    ) -> None:
        """Admission control must already have admitted the `size` bytes of `request` from the
        address `peer`. `reserve` reserves bytes of the response quota, or returns False."""
        super().__init__(asyncio.get_running_loop().create_future())
        self._this_node = this_node
        self._request = request
        self._peer = peer
        self._caller = caller
        self._count = len(request.bodies)
        self._size = size
        self._requests: list[Request] = []
        self._traced: list[TracedRequest] = []
        self.began_s = this_node.host.monotonic_s()
        this_node.overload.begun_calls += size <= _TIMED_BYTES_MAX
        self.reply = BatchReply(self.future, self._count, reserve)

    def on_submitted(self, requests: list[Request]) -> None:
        """Records `requests`, which the host has just received, and starts their trace spans."""
        self._requests += requests
        traces = self._this_node.host.traces
        if traces is not None and self._request.traced:
            self._traced += start_traces(traces, self._request, requests, self.began_s)

    def response(self) -> pb.BatchResponse:
        """Ends the call once all results are in, and returns its response. Raises CallFailed if
        the call was refused while it waited for its turn."""
        self._end()
        self._this_node.host.send_overdue_heartbeats()
        if (problem := self.future.exception()) is not None:
            raise as_status(problem) if isinstance(problem, KVStoreError) else problem
        this_node, request = self._this_node, self._request
        this_node.load.record_batch(
            request, self.reply.results, self.began_s, this_node.host.monotonic_s(), self._caller
        )
        return with_news(this_node, request, response_of(self.reply))

    def abandon(self) -> None:
        """Ends the call without a response, and withdraws the requests that still wait."""
        self._end()
        if not self.future.done() or self.future.cancelled():
            for unanswered in self._requests:
                unanswered.abandon()

    def _end(self) -> None:
        host = self._this_node.host
        if host.traces is not None:
            for each in self._traced:
                host.traces.end(each, self.reply.results[each.request.slot])
        host.admission.release(self._peer, self._count, self._size)
        self._this_node.overload.ended_calls += self._size <= _TIMED_BYTES_MAX


class TicketCall(PendingResponse):
    """A `Batch` call without sections, which waits for tickets (service/overload.py).

    It counts as one request against the node's admission limits until `response` or `abandon`.
    """

    __slots__ = ("_peer", "_request", "_this_node")

    def __init__(
        self, this_node: NodeContext, request: pb.BatchRequest, peer: str, timeout_s: float
    ) -> None:
        wait_s = min(request.ticket_wait_ms / 1000, timeout_s, _TICKET_WAIT_S_MAX)
        super().__init__(
            this_node.overload.ask(request.tickets_wanted, request.work_ms / 1000, wait_s)
        )
        self._this_node = this_node
        self._request = request
        self._peer = peer
        if request.has_refused_work:
            this_node.overload.record_refused_work()

    def response(self) -> pb.BatchResponse:
        """Ends the call, and returns the tickets that it has got."""
        self.abandon()
        response = pb.BatchResponse(tickets=self.future.result())
        return with_news(self._this_node, self._request, response)

    def abandon(self) -> None:
        """Ends the call without a response."""
        self._this_node.host.admission.release(self._peer, 1, 0)


def with_news(
    this_node: NodeContext, request: pb.BatchRequest, response: pb.BatchResponse
) -> pb.BatchResponse:
    """Returns `response`, with the node's delay, and with the cluster map if the client's map is
    older."""
    newer = this_node.newer_map(request.map_epoch)
    if newer is not None:
        response.map.CopyFrom(newer)
    if this_node.overload.delay_ms:
        response.delay_ms = this_node.overload.delay_ms
        response.is_crowded = this_node.overload.is_crowded
        response.is_overloaded = this_node.overload.is_overloaded
    return response
