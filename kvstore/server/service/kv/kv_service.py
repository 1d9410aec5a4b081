"""The KV service: `Batch` and `Events` for the client library, plain calls for other clients."""

from asyncio import Future, get_running_loop
from collections.abc import Callable
from contextvars import copy_context
from dataclasses import replace
from functools import partial

from kvstore import AsyncClient
from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.errors import InvalidArgument, KVStoreError, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.http2.handler import PendingResponse
from kvstore.net.status import Code
from kvstore.server.service.auth.caller_context import current_restricted_rights
from kvstore.server.service.kv.batch import SECTIONS_MAX, submit_sections
from kvstore.server.service.kv.batch_call import BatchCall, TicketCall
from kvstore.server.service.kv.batch_waves import WaveSubmitter, is_small
from kvstore.server.service.kv.counted_calls import counted
from kvstore.server.service.kv.events import EventCalls
from kvstore.server.service.kv.plain_calls import PlainCalls
from kvstore.server.service.kv.plain_get_put import GetPutCalls
from kvstore.server.service.kv.plain_watch import WatchCalls
from kvstore.server.service.kv.quotas import ResponseQuota
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import (
    KV,
    CallRefused,
    Context,
    Methods,
    as_status,
    pushback,
    require_cluster,
    require_recovered,
    service_methods,
    time_left_s,
    with_begin_hooks,
)


class KVService:
    """Serves the `Batch` RPC, and collects the handlers of the KV service's other RPCs."""

    def __init__(
        self,
        this_node: NodeContext,
        caller_client: Callable[[], AsyncClient],
        tick_ms: int,
        responses_bytes: int = MESSAGE_BYTES_MAX,
        read_ahead_bytes: int = MESSAGE_BYTES_MAX,
    ) -> None:
        """Creates the service.

        `caller_client` returns the client through which the current plain RPC is forwarded.

        `responses_bytes` limits the total size of the large `Batch` and `Events` responses that
        callers have not read yet. The responses of plain RPCs and the messages of `Watch` streams
        each have a separate limit of half that size. `read_ahead_bytes` limits the changes that
        `Watch` streams have fetched and cannot send yet.
        """
        self._this_node = this_node
        self._batch_limiter = this_node.overload.batch_limiter
        self._tick_s = tick_ms / 1000
        self._quota = ResponseQuota(responses_bytes)
        self._events = EventCalls(this_node, self._quota, self._tick_s)
        # Plain calls are forwarded in batches. If both shared a quota, unread plain responses
        # would block the batches, and with them the small reads of all other callers.
        plain_quota = ResponseQuota(responses_bytes // 2)
        self._plain = PlainCalls(caller_client, plain_quota)
        self._get_put = GetPutCalls(caller_client, plain_quota, this_node.callers)
        election_s = this_node.host.config.election_ticks_max * self._tick_s
        self._watches = WatchCalls(
            caller_client, responses_bytes // 2, read_ahead_bytes, election_s
        )

    def handler(self, *others: object) -> Methods:
        """Returns the service's methods for a server, including those that `others` handle."""
        methods = with_begin_hooks(
            service_methods(KV, self, self._events, self._plain, self._watches, *others),
            Batch=self.begin_batch,
            Get=self._get_put.begin_get,
            Put=self._get_put.begin_put,
        )
        return {
            path: replace(
                handler if path.endswith("/Batch") else counted(handler, self._this_node.callers),
                request_bytes_max=self._request_bytes_max,
            )
            for path, handler in methods.items()
        }

    def _request_bytes_max(self) -> int:
        return self._this_node.limits.request_bytes_max

    async def stop_watching(self) -> None:
        """At shutdown, ends all watch calls, so that clients continue on other nodes."""
        self._this_node.host.parts.feeds.close()
        await self._watches.stop()

    def begin_batch(self, request: pb.BatchRequest, context: Context) -> PendingResponse | None:
        """Submits a small `Batch` without creating a task (`Handler.begin`), and returns its
        pending response. Returns None for a large call, which `batch` then serves."""
        size = request.ByteSize()
        if request.bodies and not is_small(request, size):
            return None
        try:
            self._check(request)
            if not request.bodies:
                return self._ask_for_tickets(request, context)
            call = self._admit(request, size, context)
        except KVStoreError as problem:
            raise as_status(problem) from None
        try:
            self._submit_in_turn(call, request, size, context)
        except BaseException:
            call.abandon()
            raise
        return call

    async def batch(self, request: pb.BatchRequest, context: Context) -> pb.BatchResponse:
        """Serves a `Batch`: runs its reads and writes, one request per partition, independently of
        each other, and returns all results.

        The RPC as a whole can fail only before any of those requests has started.
        """
        self._check(request)
        if not request.bodies:
            tickets = self._ask_for_tickets(request, context)
            try:
                await tickets.future
            except BaseException:
                tickets.abandon()
                raise
            return tickets.response()
        size = request.ByteSize()
        call = self._admit(request, size, context)
        try:
            if is_small(request, size):
                self._submit_in_turn(call, request, size, context)
            else:
                if not self._batch_limiter.try_start(request, size):
                    await self._turn_of(request, context)
                ticks_left = partial(
                    self._ticks_until, self._this_node.host.monotonic_s() + time_left_s(context)
                )
                waves = WaveSubmitter(
                    self._this_node,
                    call.reply,
                    ticks_left,
                    current_restricted_rights(),
                    request.map_epoch,
                )
                await waves.submit(request, call.on_submitted)
            await call.future
        except BaseException:
            call.abandon()
            del call  # its refusal would refer to this frame, and keep the request in a cycle
            raise
        return call.response()

    def _ask_for_tickets(self, request: pb.BatchRequest, context: Context) -> TicketCall:
        self._reserve(context.peer(), 1, 0)
        return TicketCall(self._this_node, request, context.peer(), time_left_s(context))

    def _check(self, request: pb.BatchRequest) -> None:
        this_node = self._this_node
        if not this_node.partitions:
            raise Unavailable("the cluster is still starting")
        require_cluster(this_node.cluster_id, request.cluster_id)
        require_recovered(this_node.epoch, request.map_epoch)
        count = len(request.bodies)
        if not len(request.partition_ids) == len(request.kinds) == count <= SECTIONS_MAX:
            raise InvalidArgument(
                f"partition_ids, kinds and bodies must be parallel, up to {SECTIONS_MAX} long"
            )

    def _admit(self, request: pb.BatchRequest, size: int, context: Context) -> BatchCall:
        """Counts a request of `size` bytes against the node's admission limits, and returns the
        admitted call. Raises CallRefused."""
        peer, caller = context.peer(), self._this_node.callers.record_call(context, size)
        self._reserve(peer, len(request.bodies), size)
        reserve = self._quota.reserver_for(context)
        return BatchCall(self._this_node, request, peer, size, reserve, caller)

    def _reserve(self, peer: str, requests: int, size: int) -> None:
        """Reserves capacity. Raises CallRefused, with a retry delay, if a limit is reached."""
        admission = self._this_node.host.admission
        rejection = admission.admit(peer, requests, size)
        if rejection is not None:
            self._this_node.load.rejected_calls += 1
            hint = pushback(admission.drains_in_ticks() * self._tick_s)
            raise CallRefused(Code.RESOURCE_EXHAUSTED, rejection, hint)

    def _submit_in_turn(
        self, call: BatchCall, request: pb.BatchRequest, size: int, context: Context
    ) -> None:
        if self._batch_limiter.try_start(request, size):
            self._submit(call, request, context)
        else:
            as_caller = partial(copy_context().run, self._submit, call, request, context)
            self._wait(request, context, call.future, as_caller)

    def _turn_of(self, request: pb.BatchRequest, context: Context) -> Future[None]:
        """Returns a future that completes when `request` may start. Keep it in no variable, or the
        traceback of a refusal would hold the request in a reference cycle."""
        turn: Future[None] = get_running_loop().create_future()
        self._wait(request, context, turn, partial(turn.set_result, None))
        return turn

    def _wait(
        self,
        request: pb.BatchRequest,
        context: Context,
        outcome: Future[None],
        start: Callable[[], object],
    ) -> None:
        """Calls `start` in a later turn of the event loop, or fails `outcome` with a refusal."""
        meta = self._this_node.host.meta
        access = meta.access

        def check_and_start() -> None:
            if meta.access is not access:  # the retry is checked against the new users
                raise Unavailable("the users or roles have changed while the call waited")
            self._check(request)
            start()

        self._batch_limiter.wait(request, time_left_s(context), outcome, check_and_start)

    def _submit(self, call: BatchCall, request: pb.BatchRequest, context: Context) -> None:
        ticks = int(time_left_s(context) / self._tick_s)
        call.on_submitted(
            submit_sections(
                self._this_node, request, call.reply, ticks, current_restricted_rights()
            )
        )

    def _ticks_until(self, deadline_s: float) -> int:
        return int((deadline_s - self._this_node.host.monotonic_s()) / self._tick_s)
