"""Counts the RPCs of the KV service, other than `Batch`, for their callers."""

from dataclasses import replace
from typing import Any

from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.http2.handler import Handler
from kvstore.server.service.callers import CallerLoad, CallerTracker
from kvstore.server.service.rpc.handlers import Context


def counted(handler: Handler, callers: CallerTracker) -> Handler:
    """Returns `handler` with its calls counted. A fast path has to count its own."""

    async def serve(request: Any, context: Context) -> Any:
        load = callers.record_call(context, request.ByteSize())
        response = await handler.serve(request, context)
        if response is not None:  # or else it was a stream
            _record_response(load, request, response)
        return response

    return replace(handler, serve=serve)


def _record_response(load: CallerLoad, request: Any, response: Any) -> None:
    load.size += response.ByteSize()
    if isinstance(response, pb.ScanResponse):
        load.scanned += len(response.records)
    elif isinstance(response, pb.CountResponse):
        load.scanned += response.count
    elif isinstance(response, pb.GetManyResponse):
        load.keys += len(request.keys)
    elif isinstance(response, pb.TransactionResponse):
        load.keys += len(response.results)
    else:
        load.keys += hasattr(request, "key")
