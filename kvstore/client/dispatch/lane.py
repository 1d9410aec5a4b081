"""A *lane* is a client's send queue to one node, for one kind of operation.

A lane sends the operations of all partitions in as few calls as possible. An idle lane sends at
once, and operations accumulate while a call is in flight, so batching adds no delay. A call
that carries such a batch is a *main* call. A lane has one main call in flight at a time.

If a main call takes longer than usual, one of its partitions may be stuck and may be delaying
the results of all the others. The lane then starts the next main call without waiting, and
marks the partitions of the slow call as *suspects*. The operations of each suspect are sent in
a separate call, a *probe*. A partition stays a suspect until a call to it completes.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvstore.client.dispatch.deadlines import GRACE_S_MAX
from kvstore.client.dispatch.outbox import PartitionQueue, QueueState
from kvstore.client.dispatch.routing import Routing
from kvstore.client.dispatch.sections import PAGE_BYTES_MAX, Section, WriteSection
from kvstore.client.transport.channel import BATCH, CONNECT_TIMEOUT_S
from kvstore.client.transport.connection import NodeConnection
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.map import NodeInfo
from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.generated.kvstore.v1 import kv_pb2

CALLS_MAX: Final = 8
"""The most calls in flight on one lane. Probes leave one slot free for the main call."""
CALL_BYTES_MAX: Final = 8 << 20
SMALL_CALLS_S: Final = 60.0
"""After a proxy has refused a large call, calls stay smaller for this long."""
CALL_OPERATIONS_MAX: Final = 16_384
"""The most operations in one call."""
READ_RESPONSE_BYTES_TARGET: Final = 8 << 20
OVERDUE_S_MIN: Final = 0.02
OVERDUE_S_MAX: Final = 0.5
OVERDUE_FACTOR: Final = 4
"""A call is overdue at this multiple of the usual latency, so a busy node does not seem stuck."""
RETRY_MARGIN_S: Final = 0.1
"""A write that was definitely refused is not retried with less time left than this, or than a call
may take: timing out in flight would turn a definite outcome into an unknown one. A write whose
outcome is already unknown is always retried."""
CALL_TIMEOUT_MARGIN_S: Final = 0.1
"""A call times out this much later than its callers, so that their errors can name the node."""
SLOW_S: Final = 0.5
"""After a call has been in flight this long, the client refreshes the map and resends the call's
writes to any new leader."""
WRITE_TIMEOUT_S: Final = 2.0
"""The timeout of a write's first attempt. It doubles with each retry, because a write cannot be
split when it is resent and would otherwise never get through a slow network."""
WRITE_BYTES_PER_S: Final = 1 << 20
"""The assumed bandwidth to a node, by which the timeout of a large call is extended."""

Schedule = Callable[[Callable[[], object]], object]
"""Schedules a function on the event loop."""
Queue = PartitionQueue[Any]
CallSections = list[tuple[Queue, Section]]
"""The contents of a call: per-partition batches (sections), each with its queue."""


def batch_request(
    routing: Routing, kind: int, partitions: list[PartitionId], bodies: list[bytes]
) -> kv_pb2.BatchRequest:
    """Builds a Batch request with one encoded batch (section) of `kind` for each partition."""
    cluster_id, epoch = routing.header
    return kv_pb2.BatchRequest(
        cluster_id=cluster_id,
        map_epoch=epoch,
        partition_ids=partitions,
        kinds=[kind] * len(partitions),  # type: ignore[list-item]  # its number
        bodies=bodies,
    )


class BatchRpc:
    """One Batch RPC in flight."""

    __slots__ = ("parts", "response", "started_s")

    def __init__(self, parts: CallSections, started_s: float) -> None:
        self.parts = parts
        self.started_s = started_s
        self.response: asyncio.Future[kv_pb2.BatchResponse] | None = None


class Lane(ABC):
    """A send queue to one node, which batches one kind of operation into RPCs."""

    def __init__(
        self,
        routing: Routing,
        connection: NodeConnection,
        kind: type[Section],
        node: NodeInfo,
        after_callers: Schedule,
    ) -> None:
        """`after_callers` defers a send until the tasks that just woke have queued more work."""
        self._routing = routing
        self._loop = asyncio.get_running_loop()
        self.kind = kind
        self.node = node
        self.name = f"{node.node_id} ({node.address})"
        """The name of the node in error messages."""
        self.connection = connection
        self.operations_max = CALL_OPERATIONS_MAX
        """The most operations in one call. For reads and scans it adapts to the response size."""
        self._bytes_max = CALL_BYTES_MAX
        """The size limit of a call. A single section that cannot be split may exceed it."""
        self._small_until_s = 0.0
        self._queues: dict[PartitionId, Queue] = {}
        self._calls: dict[BatchRpc, None] = {}
        self._main: BatchRpc | None = None
        self._suspects: dict[PartitionId, BatchRpc | None] = {}
        """The partitions that may be stuck, each with its separate call in flight, if any."""
        self._latency_s = 0.0
        """A moving average of the duration of calls."""
        self._overdue_timer: asyncio.TimerHandle | None = None
        self._connecting: asyncio.Task[None] | None = None
        self._flush_scheduled = False
        self._after_callers = after_callers

    @property
    def in_flight(self) -> CallSections:
        """The sections (per-partition batches) in flight, in the order in which they were sent."""
        return [part for call in self._calls for part in call.parts]

    def add_queue(self, queue: Queue) -> None:
        """Adds a partition's `queue`, to be sent at the end of this event loop turn if possible."""
        queue.join(self)
        self._queues[queue.partition] = queue
        self._schedule_flush()

    def remove_queue(self, queue: Queue) -> None:
        """Removes a partition's `queue`, so that it is no longer sent to this node."""
        del self._queues[queue.partition]
        queue.leave()

    @abstractmethod
    def _on_response(self, parts: CallSections, response: kv_pb2.BatchResponse) -> None:
        """Completes or retries the operations in `parts`, according to the node's `response`."""

    @abstractmethod
    def _on_call_failed(self, parts: CallSections, error: BaseException) -> None:
        """Fails or retries the operations in `parts`, whose call raised `error`."""

    @abstractmethod
    def _on_unreachable(self, queues: list[Queue]) -> None:
        """Reroutes `queues`, which were not sent because the node could not be reached."""

    @abstractmethod
    def _on_slow_call(self, parts: CallSections) -> None:
        """Called when the RPC that carries the batches `parts` has been in flight for SLOW_S.

        It is then called repeatedly until the RPC completes.
        """

    async def close(self) -> None:
        """Cancels the calls in flight. Their callers must already have been notified."""
        if self._overdue_timer is not None:
            self._overdue_timer.cancel()
        self._queues.clear()
        for task in self._tasks():
            task.cancel()
        await self.drain()

    async def drain(self) -> None:
        """Waits until no call or connection attempt is in flight."""
        while tasks := self._tasks():
            await asyncio.wait(tasks)

    def _tasks(self) -> list[asyncio.Future[Any]]:
        responses = [call.response for call in self._calls]
        return [each for each in (*responses, self._connecting) if each and not each.done()]

    # --- sending

    def _schedule_flush(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Sends the queued operations as far as the limits allow, or connects first if needed."""
        self._flush_scheduled = False
        if not self._queues or self._connecting is not None:
            return
        if not self.connection.is_ready():
            # A call handed to an unconnected channel may or may not be sent later. Operations that
            # stay queued here are known not to have been sent.
            self._connecting = self._loop.create_task(self._connect())
            return
        if self._bytes_max < CALL_BYTES_MAX and self._loop.time() >= self._small_until_s:
            self._bytes_max = CALL_BYTES_MAX
        if self._main is None and len(self._calls) < CALLS_MAX:
            self._main = self._send(self._dequeue_batch())
        if self._suspects:
            self._send_probes()
        if self._calls and self._overdue_timer is None:
            self._overdue_timer = self._loop.call_later(self._overdue_s, self._check_overdue)

    def _dequeue_batch(self) -> CallSections:
        """Dequeues the operations for the next RPC, by partition and within the size limits.

        Skips the partitions that may be stuck, because those are sent separately.
        """
        parts: CallSections = []
        bytes_left = self._bytes_max
        is_single = self.kind.is_single
        count = min(self.operations_max, self._pages_max()) if is_single else self.operations_max
        for queue in list(self._queues.values()):
            if queue.partition in self._suspects:
                continue
            while count > 0 and (not parts or queue.min_cost_bytes() < bytes_left):
                section = self._dequeue_section(queue, bytes_left, 1 if is_single else count)
                if section is None:
                    break
                parts.append((queue, section))
                bytes_left -= section.cost_bytes()
                count -= len(section)
                if not is_single:
                    break  # one log entry for each partition and call
        return parts

    def _pages_max(self) -> int:
        """Returns how many scan pages one RPC may request, so that they fit in half a message."""
        limits = self._routing.limits
        record_bytes_max = limits.value_bytes_max + limits.key_bytes_max
        return max(1, MESSAGE_BYTES_MAX // 2 // max(PAGE_BYTES_MAX, record_bytes_max))

    def _dequeue_section(self, queue: Queue, bytes_left: int, count: int) -> Section | None:
        """Dequeues a partition's next batch: up to `count` operations and `bytes_left` bytes."""
        if queue.failures and self.kind.is_write:
            # Writes in doubt are left to the deadline sweep, since a retry can only help them.
            now_s = self._loop.time() - GRACE_S_MAX
            queue.expire(now_s, GRACE_S_MAX + max(RETRY_MARGIN_S, self._overdue_s))
            if not queue.has_pending:
                # All have expired. Reset the count, or writes with short timeouts would never be
                # sent again.
                queue.failures = 0
        bytes_left = min(bytes_left, self._routing.limits.batch_bytes_max)
        if queue.operations_max:
            count = min(count, queue.operations_max)
        section: Section | None = queue.dequeue(bytes_left, count)
        if queue.has_pending:
            # Serve the other queues first next time.
            self._queues[queue.partition] = self._queues.pop(queue.partition)
        elif queue.state is QueueState.ON_LANE:
            self.remove_queue(queue)
        return section

    def _send(self, parts: CallSections) -> BatchRpc | None:
        """Starts one RPC that carries `parts`. Returns None if `parts` is empty."""
        if not parts:
            return None
        now = self._loop.time()
        call = BatchRpc(parts, now)
        latest = max([max(section.deadlines) for _, section in parts])
        self._calls[call] = None
        # Operations that are overdue but still pending were delayed by the program itself.
        left_s = latest - now + CALL_TIMEOUT_MARGIN_S if latest > now else GRACE_S_MAX
        try:
            request = self._build_request(parts)
            timeout_s = min(left_s, self._timeout_s(parts, request))
            pending = self.connection.call(BATCH, request, timeout_s)
            call.response = asyncio.ensure_future(pending, loop=self._loop)
        except Exception as error:  # reported like any failed call
            call.response = self._loop.create_future()
            call.response.set_exception(error)
        call.response.add_done_callback(partial(self._on_call_done, call))
        return call

    def _on_call_done(self, call: BatchRpc, pending: asyncio.Future[kv_pb2.BatchResponse]) -> None:
        if pending.cancelled():
            return  # the client is closed, or the event loop ends: `close` tells the callers
        try:
            error = pending.exception()
            if error is None:
                self._on_response(call.parts, pending.result())
            else:  # any failure becomes an outcome for the callers
                self._on_call_failed(call.parts, error)
        finally:
            self._remove_call(call)

    def _build_request(self, parts: CallSections) -> kv_pb2.BatchRequest:
        partitions = [queue.partition for queue, _ in parts]
        bodies = [section.body() for _, section in parts]
        return batch_request(self._routing, self.kind.wire_kind, partitions, bodies)

    def _timeout_s(self, parts: CallSections, request: kv_pb2.BatchRequest) -> float:
        """Returns how long to wait for a response before the operations are retried."""
        if not self.kind.is_write:
            return self.kind.timeout_s
        first_s = WRITE_TIMEOUT_S + sum(map(len, request.bodies)) / WRITE_BYTES_PER_S
        attempts = max(
            section.attempts for _, section in parts if isinstance(section, WriteSection)
        )
        return min(self.kind.timeout_s, first_s * 2.0 ** min(attempts - 1, 8))

    def _remove_call(self, call: BatchRpc) -> None:
        """Forgets a finished RPC, updates the latency estimate, and schedules the next send."""
        del self._calls[call]
        took_s = min(self._loop.time() - call.started_s, OVERDUE_S_MAX)
        self._latency_s += (took_s - self._latency_s) / 8
        if call is self._main:
            self._main = None
        if self._suspects:
            for queue, _ in call.parts:
                if self._suspects.get(queue.partition) in (None, call):
                    self._suspects.pop(queue.partition, None)
        if not self._flush_scheduled:
            # Flush after the callers just woken have run, to include their next operations.
            self._flush_scheduled = True
            self._after_callers(self._flush)

    # --- connecting

    async def _connect(self) -> None:
        try:
            connected = await self.connection.connected(CONNECT_TIMEOUT_S)
        finally:
            self._connecting = None
        if connected:
            self._flush()
            return
        queues = list(self._queues.values())
        for queue in queues:
            self.remove_queue(queue)
        self._on_unreachable(queues)

    # --- slow calls

    @property
    def _overdue_s(self) -> float:
        return min(OVERDUE_S_MAX, max(OVERDUE_S_MIN, OVERDUE_FACTOR * self._latency_s))

    def _check_overdue(self) -> None:
        """Checks the RPCs in flight for delays. Runs periodically on a timer.

        If the current RPC is overdue, the next RPC no longer has to wait for it. Slow RPCs are
        reported to `_on_slow_call`.
        """
        self._overdue_timer = None
        if not self._calls:
            return
        now = self._loop.time()
        due_s = self._overdue_s
        main = self._main
        if main is not None and (left_s := due_s - (now - main.started_s)) > 0:
            due_s = left_s
        elif main is not None:
            self._main = None
            for queue, _ in main.parts:
                self._suspects.setdefault(queue.partition, None)
            self._schedule_flush()
        slow = [each for each in self._calls if now - each.started_s >= SLOW_S]
        if slow:
            self._on_slow_call([part for call in slow for part in call.parts])
        self._overdue_timer = self._loop.call_later(max(due_s, 0.001), self._check_overdue)

    def _send_probes(self) -> None:
        """Sends a separate RPC for each partition that may be stuck.

        A partition that really is stuck then cannot delay the operations of other partitions.
        """
        for partition, queue in list(self._queues.items()):
            if len(self._calls) >= CALLS_MAX - 1:
                return
            if partition not in self._suspects or self._suspects[partition] is not None:
                continue
            count = 1 if self.kind.is_single else self.operations_max
            section = self._dequeue_section(queue, self._bytes_max, count)
            if section is not None:
                self._suspects[partition] = self._send([(queue, section)])

    # --- call sizes

    def _shrink_requests(self, parts: CallSections) -> bool:
        """Lowers the RPC size limit after a proxy has refused a request as too large.

        Returns whether that request can be split and retried.
        """
        first = parts[0][1]
        if len(parts) == 1 and (len(first) == 1 or first.doubt is not None):
            return False
        cost_bytes = sum([section.cost_bytes() for _, section in parts])
        self._bytes_max = min(self._bytes_max, cost_bytes // 2)
        self._small_until_s = self._loop.time() + SMALL_CALLS_S
        return True

    def _adapt_to_response_size(self, operations: int, response_bytes: int) -> None:
        """Halves or doubles the read batch size to aim at READ_RESPONSE_BYTES_TARGET."""
        if response_bytes > READ_RESPONSE_BYTES_TARGET:
            self.operations_max = max(1, operations // 2)
        elif operations >= self.operations_max and response_bytes < READ_RESPONSE_BYTES_TARGET // 4:
            self.operations_max = min(CALL_OPERATIONS_MAX, self.operations_max * 2)

    def _halve_read_batch(self, operations: int) -> bool:
        """Halves the number of reads per RPC after an RPC with `operations` reads has failed.

        Returns whether that RPC can be split.
        """
        self.operations_max = max(1, min(self.operations_max, operations) // 2)
        return operations > 1
