"""The KV service: `Batch` and `Events` for the client library, gateway calls for other clients."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from kvstore.client import AsyncClient
from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import PUSHBACK_KEY, Code
from kvstore.replica.requests import Request
from kvstore.replica.traces import Traced
from kvstore.service.auth.caller_context import current_limits
from kvstore.service.kv.batch import SECTIONS_MAX, BatchReply, enter, follow, response_of
from kvstore.service.kv.batch_waves import Waves, is_small
from kvstore.service.kv.events import EventCalls
from kvstore.service.kv.gateway import GatewayCalls
from kvstore.service.kv.gateway_fast import FastGatewayCalls
from kvstore.service.kv.gateway_watch import WatchCalls
from kvstore.service.kv.quotas import AnswerRoom
from kvstore.service.node_view import NodeView
from kvstore.service.rpc.handlers import (
    KV,
    Context,
    Methods,
    Refusal,
    require_cluster,
    require_recovered,
    service,
    time_left_s,
)


class KVService:
    """Serves `Batch`, and bundles it with the other RPCs of the KV service."""

    def __init__(
        self,
        view: NodeView,
        caller_client: Callable[[], AsyncClient],
        tick_ms: int,
        responses_bytes: int = MESSAGE_BYTES_MAX,
    ) -> None:
        """`caller_client` returns the client that forwards the current gateway call.

        `responses_bytes` limits the large responses that callers have not read yet.
        """
        self._view = view
        self._tick_s = tick_ms / 1000
        self._room = AnswerRoom(responses_bytes)
        self._events = EventCalls(view, self._room, self._tick_s)
        self._plain = GatewayCalls(caller_client, self._room)
        self._fast = FastGatewayCalls(caller_client, self._room)
        self._watches = WatchCalls(caller_client)

    def handler(self, *others: object) -> Methods:
        """Returns the service's methods for a server, including those that `others` handle."""
        methods = service(KV, self, self._events, self._plain, self._fast, self._watches, *others)
        return {
            path: replace(handler, request_bytes_max=self._request_bytes_max)
            for path, handler in methods.items()
        }

    def _request_bytes_max(self) -> int:
        return self._view.limits.request_bytes_max

    async def stop_watching(self) -> None:
        """At shutdown, ends all watch calls, so that clients continue on other nodes."""
        self._view.host.feeds.close()
        await self._watches.stop()

    async def batch(self, request: pb.BatchRequest, context: Context) -> pb.BatchResponse:
        """Serves the request for each partition independently.

        The RPC as a whole can fail only before any of those requests has started.
        """
        view = self._view
        if not view.partitions:
            raise Unavailable("the cluster is still starting")
        require_cluster(view.cluster_id, request.cluster_id)
        require_recovered(view.epoch, request.map_epoch)
        count = len(request.bodies)
        if not len(request.partition_ids) == len(request.kinds) == count <= SECTIONS_MAX:
            raise InvalidArgument(
                f"partition_ids, kinds and bodies must be parallel, up to {SECTIONS_MAX} long"
            )
        response = await self._answer(request, count, context) if count else pb.BatchResponse()
        newer = view.newer_map(request.map_epoch)
        if newer is not None:
            response.map.CopyFrom(newer)
        return response

    async def _answer(
        self, request: pb.BatchRequest, count: int, context: Context
    ) -> pb.BatchResponse:
        host = self._view.host
        admission, began_s, traces = host.admission, host.monotonic_s(), host.traces
        size = request.ByteSize()
        peer = context.peer()
        full = admission.enter(peer, count, size)
        if full is not None:
            self._view.load.turned_away += 1
            again_ms = round(admission.drains_in_ticks() * self._tick_s * 1000)
            hint = ((PUSHBACK_KEY, str(again_ms)),)
            raise Refusal(Code.RESOURCE_EXHAUSTED, full, hint)
        done = asyncio.get_running_loop().create_future()
        reply = BatchReply(done, count, self._room.taker(context))
        left_s = time_left_s(context)
        requests: list[Request] = []
        followed: list[Traced] = []

        def entered(some: list[Request]) -> None:
            requests.extend(some)
            if traces is not None and request.traced:
                followed.extend(follow(traces, request, some, began_s))

        try:
            if is_small(request, size):
                ticks = int(left_s / self._tick_s)
                entered(enter(self._view, request, reply, ticks, current_limits()))
            else:
                ticks_left = partial(self._ticks_until, began_s + left_s)
                await Waves(self._view, reply, ticks_left, current_limits()).enter(request, entered)
            await reply.done
        finally:
            if traces is not None:
                for each in followed:
                    traces.end(each, reply.answers[each.request.slot])
            admission.leave(peer, count, size)
            if not reply.done.done() or reply.done.cancelled():
                for unanswered in requests:
                    unanswered.abandon()
        self._view.load.note(request, reply.answers, began_s, host.monotonic_s())
        return response_of(reply)

    def _ticks_until(self, deadline_s: float) -> int:
        return int((deadline_s - self._view.host.monotonic_s()) / self._tick_s)
