"""Serves the plain RPCs, each of which performs one operation.

Any node serves them, so that grpcurl and plain gRPC stubs in any language need no routing.

A node forwards these calls through a socket, even to itself. Direct calls would speed up gets by at
most a tenth, which is too little for a second path with its own authentication.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.client.base import ensure_connected
from kvstore.client.consistency import Receipt
from kvstore.codec.limits import MESSAGE_BYTES_MAX, VALUE_BYTES_MAX_DEFAULT, check_scan_bound
from kvstore.errors import DeadlineExceeded, InvalidArgument, ResourceExhausted
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.operations.operation import WRITE_TYPES, method_name
from kvstore.server.service.kv.plain_get_put import get_response, queue_get
from kvstore.server.service.kv.plain_messages import (
    compares_of,
    fence_of,
    level_of,
    operations_of,
    receipt_message,
    record_message,
    response_for,
    result_messages,
    set_receipt,
    write_of,
)
from kvstore.server.service.kv.quotas import ResponseQuota
from kvstore.server.service.rpc.handlers import Context, time_left_s

KEYS_MAX: Final = 10_000
"""The most keys of one GetMany."""
_KEYS_AT_ONCE: Final = 256
"""GetMany reads this many keys at a time, since it learns the size of records only by reading."""
_RESPONSE_BYTES_MAX: Final = MESSAGE_BYTES_MAX // 2
_PAGE_KEYS_MAX: Final = 10_000
_PAGE_BYTES_MAX: Final = 1 << 20
_PARTS_AT_ONCE: Final = 128
_WITH_INDEX: Final = (pb.PutResponse, pb.DeleteResponse)


class PlainCalls:
    """Serves the single-operation RPCs for generic gRPC clients (Get, Put, Scan and so on), by
    forwarding each through a kvstore client that finds the partition's leader."""

    __slots__ = ("_caller_client", "_quota")

    def __init__(self, caller_client: Callable[[], AsyncClient], quota: ResponseQuota) -> None:
        """`caller_client` returns the client that acts for the current caller. `quota` limits the
        memory of unread responses, and is shared by all calls of the node."""
        self._caller_client = caller_client
        self._quota = quota

    # --- one key

    def get(self, request: pb.GetRequest, context: Context) -> Awaitable[pb.GetResponse]:
        """Reads one key, linearizably unless the request names another consistency level."""
        return self._quota.run_repeatable(self._get, request, context)

    async def _get(self, request: pb.GetRequest, timeout_s: float) -> pb.GetResponse:
        dispatcher, deadline_s = await ensure_connected(self._caller_client(), timeout_s)
        stored, receipt = await queue_get(dispatcher, request, deadline_s)
        return get_response(request.key, stored, receipt)

    async def ttl(self, request: pb.TtlRequest, context: Context) -> pb.TtlResponse:
        """Returns the remaining TTL of a key."""
        left_s = await self._caller_client().ttl(request.key, timeout_s=time_left_s(context))
        if left_s is None:
            return pb.TtlResponse(found=True)
        return (
            pb.TtlResponse(found=True, ttl_ms=round(left_s * 1000)) if left_s else pb.TtlResponse()
        )

    def put(self, request: Any, context: Context) -> Awaitable[Any]:
        """Writes one key durably. The type of `request` selects the operation."""
        if getattr(request, "return_previous", False):
            return self._quota.run_once(self._write, request, context)
        return self._write(request, time_left_s(context))

    bounded_increment = put

    async def _write(self, request: Any, timeout_s: float) -> Any:
        plain, arguments = write_of(request)
        write = getattr(self._caller_client(), plain.name)
        receipts: list[Receipt] = []
        result = await write(**arguments, receipts=receipts, timeout_s=timeout_s)
        response = response_for(plain.kind, arguments["key"], result)
        for receipt in receipts:  # none if the leader's release predates receipts
            set_receipt(response.receipt, receipt)
            if isinstance(response, _WITH_INDEX):
                response.index = receipt.index
        return response

    # --- several keys

    async def get_many(self, request: pb.GetManyRequest, context: Context) -> pb.GetManyResponse:
        """Reads several keys, each linearizably unless the request names another consistency
        level."""
        count = max(1, len(request.keys))
        return await self._quota.run_repeatable(self._get_many, request, context, keys=count)

    async def _get_many(self, request: pb.GetManyRequest, timeout_s: float) -> pb.GetManyResponse:
        if len(request.keys) > KEYS_MAX:
            raise InvalidArgument(f"{len(request.keys)} keys; the limit is {KEYS_MAX}")
        level = level_of(request)
        keys = list(dict.fromkeys(request.keys))
        receipts: list[Receipt] = []
        response = pb.GetManyResponse()
        size = 0
        now_s = asyncio.get_running_loop().time
        deadline_s = now_s() + timeout_s
        client = self._caller_client()

        async def read(some: list[bytes]) -> list[pb.Record]:
            nonlocal size
            left_s = max(deadline_s - now_s(), 0.001)
            found = await client.get_many_records(
                some, consistency=level, receipts=receipts, timeout_s=left_s
            )
            size += sum(len(key) + len(record.value) for key, record in found.items())
            if size > _RESPONSE_BYTES_MAX:
                raise ResourceExhausted(
                    f"the records have more than {_RESPONSE_BYTES_MAX} bytes, which is the limit "
                    "of a response; ask for fewer keys at once"
                )
            return [record_message(*each) for each in found.items()]

        for first in range(0, len(keys), _KEYS_AT_ONCE):
            some = keys[first : first + _KEYS_AT_ONCE]
            may_be_large = len(some) > 1 and await _has_raised_limit(client, timeout_s)
            response.records.extend(await (_read_each(read, some) if may_be_large else read(some)))
        response.receipts.extend(map(receipt_message, dict.fromkeys(receipts)))
        return response

    async def transaction(
        self, request: pb.TransactionRequest, context: Context
    ) -> pb.TransactionResponse:
        """Runs an atomic transaction."""
        if any(each.HasField("get") for each in (*request.then, *request.otherwise)):
            return await self._quota.run_once(self._transaction, request, context)
        return await self._transaction(request, time_left_s(context))

    async def _transaction(
        self, request: pb.TransactionRequest, timeout_s: float
    ) -> pb.TransactionResponse:
        then = await _yield_if_many(operations_of("then", request.then))
        otherwise = await _yield_if_many(operations_of("otherwise", request.otherwise))
        compares = await _yield_if_many(compares_of(request.compare))
        receipts: list[Receipt] = []
        result = await self._caller_client().transaction(
            compares,
            then,
            otherwise,
            fence=fence_of(request),
            receipts=receipts,
            timeout_s=timeout_s,
        )
        return pb.TransactionResponse(
            succeeded=result.succeeded,
            results=result_messages(then if result.succeeded else otherwise, result.results),
            receipt=receipt_message(receipts[-1]) if receipts else None,
            receipts=map(receipt_message, receipts),
        )

    # --- ranges

    async def scan(self, request: pb.ScanRequest, context: Context) -> pb.ScanResponse:
        """Returns a page of keys, in order across all partitions."""
        if request.close:
            await self._caller_client().unpin(request.cursor, timeout_s=time_left_s(context))
            return pb.ScanResponse()
        page = await self._quota.run_once(self._scan, request, context)
        if page.next_cursor and not (request.reverse or request.cursor or request.consistent):
            page.next_start = page.records[-1].key + b"\0"
        return page

    async def _scan(self, request: pb.ScanRequest, timeout_s: float) -> pb.ScanResponse:
        """Reads one page, and returns it with the next page's cursor.

        The cursor of a consistent scan names the engine snapshots that the scan reads.
        """
        limit = min(request.limit or _PAGE_KEYS_MAX, _PAGE_KEYS_MAX)
        receipts: list[Receipt] = []
        client = self._caller_client()
        scan: Any = client.scan_keys if request.keys_only else client.scan_records
        found = scan(
            **_range_of(request),
            limit=limit,
            reverse=request.reverse,
            consistent=request.consistent,
            consistency=level_of(request),
            cursor=request.cursor or None,
            receipts=receipts,
            timeout_s=timeout_s,
        )
        response = pb.ScanResponse()
        size = 0
        async with contextlib.aclosing(found):
            async for entry in found:
                record = pb.Record(key=entry) if request.keys_only else record_message(*entry)
                response.records.append(record)
                size += len(record.key) + len(record.value)
                if size >= _PAGE_BYTES_MAX or len(response.records) >= limit:
                    response.next_cursor = found.pin() if found.is_consistent else found.cursor
                    break
            response.revisions.update(found.revisions)
        response.receipts.extend(map(receipt_message, receipts))
        return response

    async def count(self, request: pb.CountRequest, context: Context) -> pb.CountResponse:
        """Counts the keys in a range."""
        left_s = time_left_s(context)
        receipts: list[Receipt] = []
        try:
            async with asyncio.timeout(left_s):
                count = await self._caller_client().count(
                    **_range_of(request),
                    receipts=receipts,
                    timeout_s=left_s,
                )
        except TimeoutError:
            raise DeadlineExceeded(
                f"the keys were not counted within {left_s:.1f} s: give the call more time"
            ) from None
        return pb.CountResponse(count=count, receipts=map(receipt_message, receipts))


for _kind in WRITE_TYPES:  # `put` serves the RPC of every write operation
    setattr(PlainCalls, method_name(_kind), PlainCalls.put)


def _range_of(request: pb.ScanRequest | pb.CountRequest) -> dict[str, Any]:
    """Returns the request's `prefix`, `start` and `end` as keyword arguments for the client. Raises
    InvalidArgument if one is too long."""
    bounds = {"prefix": request.prefix, "start": request.start, "end": request.end}
    for name, bound in bounds.items():
        check_scan_bound(name, bound)
    return {name: bound or None for name, bound in bounds.items()}


async def _yield_if_many[T](parts: list[T]) -> list[T]:
    """Returns `parts`, after yielding to the event loop if there are many."""
    if len(parts) > _PARTS_AT_ONCE:
        await asyncio.sleep(0)
    return parts


async def _has_raised_limit(client: AsyncClient, timeout_s: float) -> bool:
    dispatcher, _ = await ensure_connected(client, timeout_s)
    return dispatcher.cluster.limits.value_bytes_max > VALUE_BYTES_MAX_DEFAULT


async def _read_each[T](
    read: Callable[[list[bytes]], Awaitable[list[T]]], keys: list[bytes]
) -> list[T]:
    """Calls `read` for each key concurrently, so that the first error cancels the remaining reads.

    The client still sends the reads together.
    """
    tasks = [asyncio.ensure_future(read([key])) for key in keys]
    try:
        return [each for found in await asyncio.gather(*tasks) for each in found]
    finally:
        for task in tasks:
            task.cancel()
