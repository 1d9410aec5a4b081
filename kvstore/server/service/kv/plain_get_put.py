"""A fast path that serves the plain `Get` and plain `Put` RPCs without an asyncio task.

A task and its coroutines would take a fifth of a get's CPU time. The remaining cases are left
to `PlainCalls`: RPCs that must first wait for the cluster map or for response memory (quota),
puts with options, and invalid requests.
"""

from asyncio import Future
from collections.abc import Callable
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.client.base import started_dispatcher
from kvstore.client.consistency import Consistency, Receipt
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import read_section_for
from kvstore.client.values import value_of
from kvstore.codec.command import OperationKind
from kvstore.codec.record import HEADER
from kvstore.errors import CorruptionError, KVStoreError
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.http2.handler import PendingResponse
from kvstore.server.service.callers import CallerLoad, CallerTracker
from kvstore.server.service.kv.plain_messages import level_of, set_receipt
from kvstore.server.service.kv.quotas import ResponseQuota
from kvstore.server.service.rpc.handlers import Context, as_status, time_left_s

_PUT: Final = int(OperationKind.PUT)
_LINEARIZABLE: Final = (pb.CONSISTENCY_UNSPECIFIED, pb.CONSISTENCY_LINEARIZABLE)
_LINEARIZABLE_READS: Final = read_section_for(Consistency.LINEARIZABLE)


def queue_get(dispatcher: Dispatcher, request: pb.GetRequest, deadline_s: float) -> Future[Any]:
    """Queues the read of `request`, whose future yields the stored record or None, and a receipt.

    Raises InvalidArgument, or ResourceExhausted if too many reads are queued.
    """
    kind, bound = _LINEARIZABLE_READS
    if request.consistency not in _LINEARIZABLE:
        level = level_of(request)
        kind, bound = read_section_for(
            level, request.min_index if level is Consistency.SESSION else None
        )
    key = request.key
    dispatcher.cluster.limits.check_key(key)
    return dispatcher.query(kind, dispatcher.partition_of(key), key, deadline_s, bound)


def get_response(key: bytes, stored: bytes | None, receipt: Receipt) -> pb.GetResponse:
    """Builds the response to a Get RPC. `stored` is the key's record, or None if it is absent."""
    response = pb.GetResponse()
    set_receipt(response.receipt, receipt)
    if stored is not None:
        record = response.record
        record.key, record.value = key, value_of(key, stored)
        _format, version, create_revision, mod_revision, expiry_ms = HEADER.unpack_from(stored)
        record.version = version
        record.create_revision = create_revision
        record.mod_revision = mod_revision
        if expiry_ms:
            record.expiry_ms = expiry_ms
    return response


class GetPutCalls:
    """Serves simple Get and Put RPCs without creating an asyncio task.

    This fast path (`Handler.begin`) covers gets of small values, and puts without options.
    """

    __slots__ = ("_caller_client", "_callers", "_quota")

    def __init__(
        self, caller_client: Callable[[], AsyncClient], quota: ResponseQuota, callers: CallerTracker
    ) -> None:
        """`caller_client` returns the client that acts for the current caller. `quota` limits the
        memory of unread responses, and is shared by all calls of the node."""
        self._caller_client = caller_client
        self._callers = callers
        self._quota = quota

    def begin_get(self, request: pb.GetRequest, context: Context) -> PendingResponse | None:
        """Queues a get, and returns its pending response. Returns None to leave the call to the
        normal handler, for example if recent responses were large enough to need quota."""
        dispatcher = started_dispatcher(self._caller_client())
        if dispatcher is None or not self._quota.expects_small:
            return None
        try:
            read = queue_get(dispatcher, request, dispatcher.loop.time() + time_left_s(context))
        except KVStoreError:
            return None
        caller = self._callers.record_call(context, request.ByteSize())
        return _PendingGet(read, request.key, self._quota, caller)

    def begin_put(self, request: pb.PutRequest, context: Context) -> PendingResponse | None:
        """Queues a put that has only a key and a value, and returns its pending response. Returns
        None to leave any other put to the normal handler."""
        dispatcher = started_dispatcher(self._caller_client())
        key, value = request.key, request.value
        if dispatcher is None or len(request.ListFields()) != bool(key) + bool(value):
            return None
        limits = dispatcher.cluster.limits
        deadline_s = dispatcher.loop.time() + time_left_s(context)
        receipts: list[Receipt] = []
        try:
            limits.check_key(key)
            limits.check_value(value)
            write = dispatcher.write(_PUT, key, value, deadline_s, receipts)
        except KVStoreError:
            return None
        self._callers.record_call(context, request.ByteSize()).keys += 1
        return _PendingPut(write, receipts)


class _PendingGet(PendingResponse):
    """A Get RPC, served without a task, that waits for its record."""

    __slots__ = ("_caller", "_key", "_quota")

    def __init__(
        self, future: Future[Any], key: bytes, quota: ResponseQuota, caller: CallerLoad
    ) -> None:
        super().__init__(future)
        self._caller = caller
        self._key = key
        self._quota = quota

    def response(self) -> pb.GetResponse | None:
        """Returns the response; None if the record is so large that it must wait for quota."""
        stored: bytes | None
        stored, receipt = _result_of(self.future)
        size = 0 if stored is None else len(self._key) + len(stored)
        if not self._quota.record_response(size):
            return None
        self._caller.keys += 1
        self._caller.size += size
        return get_response(self._key, stored, receipt)


class _PendingPut(PendingResponse):
    """A Put RPC, served without a task, that waits for the revision of its write."""

    __slots__ = ("_receipts",)

    def __init__(self, future: Future[Any], receipts: list[Receipt]) -> None:
        super().__init__(future)
        self._receipts = receipts

    def response(self) -> pb.PutResponse:
        """Builds the response from the finished write, or raises its error as CallFailed."""
        response = pb.PutResponse()
        response.revision = _result_of(self.future)
        for receipt in self._receipts:  # none if the leader's release predates receipts
            set_receipt(response.receipt, receipt)
            response.index = receipt.index
        return response


def _result_of(future: Future[Any]) -> Any:
    """Returns the result of a finished operation, or raises its error as a gRPC status."""
    try:
        return future.result()
    except CorruptionError:
        raise
    except KVStoreError as problem:
        raise as_status(problem) from None
