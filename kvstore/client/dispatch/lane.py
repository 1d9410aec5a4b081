"""A *lane* is a client's send queue to one node, for one kind of operation.

A lane sends the operations of all partitions in as few calls as possible. An idle lane sends at
once, and operations accumulate while a call is in flight, so batching adds no delay. A call
that carries such a batch is a *main* call. A lane has one main call in flight at a time.
Between zones, waiting for it would double the latency, so a few small calls may follow it early.

If a main call takes longer than usual, one of its partitions may be stuck and may be delaying
the results of all the others. The lane then starts the next main call without waiting, and
marks the partitions of the slow call as *suspects*. The operations of each suspect are sent in
a separate call, a *probe*. A partition stays a suspect until a call to it completes.

A call has no timeout besides its callers' deadlines. A slow call goes on, and may be hedged (module
`hedging`). The lane sizes its calls so that they do not become slow (module `call_size`).

Writes are not held back to form larger batches. Waiting until the previous entries commit, or
delaying replication to the third node, gains under 5% even where the nodes share their cores.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from math import inf
from typing import Any, Final, NamedTuple

from kvstore.client.dispatch.call_size import CallSize
from kvstore.client.dispatch.deadlines import GRACE_S_MAX
from kvstore.client.dispatch.outbox import PartitionQueue, QueueState
from kvstore.client.dispatch.routing import Routing
from kvstore.client.dispatch.sections import PAGE_BYTES_MAX, SMALL_BYTES, Section
from kvstore.client.transport.channel import BATCH, CONNECT_TIMEOUT_S
from kvstore.client.transport.connection import NodeConnection
from kvstore.client.transport.node_health import DISTANT_S, SILENT_SLOW_S, SLOW_S, Pace
from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.map import NodeInfo
from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.status import CallFailed, Code

CALLS_MAX: Final = 8
"""The most calls in flight on one lane, without hedges. Probes leave one for the main call."""
LARGE_WRITES_MAX: Final = 3
"""The most calls in flight on one lane whose writes exceed SMALL_BYTES."""
EARLY_CALLS: Final = 4
"""How many calls of such a lane may follow the main call, evenly spaced over its round trip."""
EARLY_BYTES_MAX: Final = 64 << 10
"""No call follows early while more than this is in flight."""
RETRY_MARGIN_S: Final = 0.1
"""A write that was definitely refused is not retried with less time left than this, or than a call
may take: timing out in flight would turn a definite outcome into an unknown one. A write whose
outcome is already unknown is always retried."""
CALL_TIMEOUT_MARGIN_S: Final = 0.1
"""A call times out this much later than its callers, so that their errors can name the node."""
_PACE_CALLS: Final = 4
LARGE_WRITE_S_MAX: Final = 300.0
"""How long a large write of a bulk job may take, while its leader reports progress."""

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
    """One Batch RPC in flight. Only slow calls change the attributes that have defaults."""

    moving_since_s: float = 0.0
    moved_s: float = 0.0
    """When the first and the latest part of a large message moved; 0 if none has."""
    resent: tuple[Section, ...] = ()
    """The sections that were also queued for a new leader."""
    hedges: tuple[BatchRpc, ...] = ()
    """The hedges of this call that are in flight."""
    hedged_after_s: float = 0.0
    review_after_s: float = 0.0
    """The call's age at its last hedge, and the least age at which to consider another."""
    first: BatchRpc | None = None
    """For a hedge, the first attempt, while that is in flight."""
    is_lost: bool = False
    """Whether the node has reported that it holds no write."""
    backlog: dict[int, int] | None = None
    """From the node's last report: the last index of each group with unapplied entries."""
    is_dropped: bool = False
    is_loser: bool = False
    """Whether the call was cancelled; and whether that was in favor of another attempt."""

    def __init__(self, parts: CallSections, replica: ReplicaId, started_s: float) -> None:
        self.parts = parts
        self.replica = replica
        self.cost_bytes = sum([section.cost_bytes() for _, section in parts])
        self.started_s = self.ends_s = started_s
        self.response: asyncio.Future[kv_pb2.BatchResponse] | None = None

    def quiet_s(self, now_s: float) -> float:
        """Returns for how long no bytes of this call have moved."""
        return now_s - max(self.started_s, self.moved_s)

    def is_abandoned(self) -> bool:
        """Returns whether no caller waits for this call."""
        return all(section.is_abandoned for _, section in self.parts)

    def cancel_as_loser(self) -> None:
        """Cancels this call without blaming its node, because another attempt replaces it."""
        if self.response is not None and self.response.cancel():
            self.is_dropped = self.is_loser = True

    def leave_race(self) -> None:
        """Unlinks this finished call from the other attempts, and cancels those that have lost."""
        first = self.first or self
        first.hedges = tuple([each for each in first.hedges if each is not self])
        for other in (first, *first.hedges):
            if other.is_abandoned():
                other.cancel_as_loser()
        for hedge in self.hedges:
            hedge.first = None
        self.first, self.hedges = None, ()


class LaneEvents(NamedTuple):
    """The callbacks to which a lane reports. Modules `responses` and `hedging` implement them."""

    on_response: Callable[[BatchRpc, kv_pb2.BatchResponse], None]
    on_call_failed: Callable[[CallSections, BaseException], None]
    on_unreachable: Callable[[list[Queue]], None]
    """Gets the queues that were not sent, because the node could not be reached."""
    on_slow_call: Callable[[BatchRpc, float], None]
    """Called repeatedly with a slow call and its age."""
    on_slow_connection: Callable[[], None]
    """Called if connecting to the node takes SLOW_S, or at once if the node is silent."""
    on_bytes_moved: Callable[[BatchRpc], None]
    """Called whenever a part of a large request leaves, or one of a response arrives."""


class Lane:
    """A send queue to one node, which batches one kind of operation into RPCs.

    The lane decides what to send and when. `responses.new_lane` sets its `events`.
    """

    events: LaneEvents

    def __init__(
        self,
        routing: Routing,
        connection: NodeConnection,
        kind: type[Section],
        node: NodeInfo,
        after_callers: Schedule | None,
        has_idle_timeout: bool,
    ) -> None:
        """`after_callers` defers a send until the threads that just woke have queued more work.
        `has_idle_timeout` says that the operations are those of a bulk job (module `deadlines`)."""
        self._has_idle_timeout = has_idle_timeout
        self._method = BATCH.reporting(self._on_bytes_of_oldest)
        """For a call that starts on an idle lane. Other calls need a copy each."""
        self._routing = routing
        self._loop = asyncio.get_running_loop()
        self.kind = kind
        self.node = node
        self.connection = connection
        self._health = connection.health
        self._address = node.address
        self.pace = Pace()
        self.size = CallSize()
        self.queues: dict[PartitionId, Queue] = {}
        self.calls: dict[BatchRpc, None] = {}
        self._hedges: dict[BatchRpc, None] = {}
        """Those of `calls` that were sent as hedges."""
        self._main: BatchRpc | None = None
        self._suspects: dict[PartitionId, BatchRpc | None] = {}
        """The partitions that may be stuck, each with its separate call in flight, if any."""
        self._full_calls = 0
        """How many calls in a row have left operations in the queues."""
        self._early_timer: asyncio.TimerHandle | None = None
        self._overdue_timer: asyncio.TimerHandle | None = None
        self._check_s = inf
        """When `_overdue_timer` fires."""
        self._connecting: asyncio.Task[None] | None = None
        self.inquiry: asyncio.Task[None] | None = None
        """The task that asks the node about slow writes. It ends together with the calls."""
        self.annotate: Callable[[kv_pb2.BatchRequest, CallSections, str], None] | None = None
        """Adds the trace context to a request, given its sections and the node's address."""
        self._flush_scheduled = False
        self._after_callers = after_callers

    @property
    def name(self) -> str:
        """The name of the node in error messages."""
        return f"{self.node.node_id} ({self.node.address}{self._health.note(self._address)})"

    @property
    def in_flight(self) -> CallSections:
        """The sections (per-partition batches) in flight, in the order in which they were sent."""
        return [part for call in self.calls for part in call.parts]

    def add_queue(self, queue: Queue) -> None:
        """Adds a partition's `queue`, to be sent at the end of this event loop turn if possible."""
        queue.join(self)
        self.queues[queue.partition] = queue
        self._schedule_flush()

    def remove_queue(self, queue: Queue) -> None:
        """Removes a partition's `queue`, so that it is no longer sent to this node."""
        del self.queues[queue.partition]
        queue.leave()

    def _on_bytes_of_oldest(self) -> None:
        if self.calls:
            self.events.on_bytes_moved(next(iter(self.calls)))

    async def close(self) -> None:
        """Cancels the calls in flight. Their callers must already have been notified."""
        for timer in (self._overdue_timer, self._early_timer):
            if timer is not None:
                timer.cancel()
        for queue in list(self.queues.values()):
            self.remove_queue(queue)
        for task in self._tasks():
            task.cancel()
        await self.drain()

    async def drain(self) -> None:
        """Waits until no call or connection attempt is in flight."""
        while tasks := self._tasks():
            await asyncio.wait(tasks)

    def _tasks(self) -> list[asyncio.Future[Any]]:
        tasks = [self._connecting, self.inquiry, *[call.response for call in self.calls]]
        return [each for each in tasks if each and not each.done()]

    # --- sending

    def _schedule_flush(self) -> None:
        if not self._flush_scheduled:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Sends the queued operations as far as the limits allow, or connects first if needed."""
        self._flush_scheduled = False
        if not self.queues or self._connecting is not None:
            return
        if not self.connection.is_ready():
            # A call handed to an unconnected channel may or may not be sent later. Operations that
            # stay queued here are known not to have been sent.
            self._connecting = self._loop.create_task(self._connect())
            return
        if self._main is None and len(self.calls) < CALLS_MAX + len(self._hedges):
            self._main = self._send(self._dequeue_batch())
        elif self.pace.fastest_s > DISTANT_S and self._early_timer is None and not self._suspects:
            self._send_early()
        if self._suspects:
            self._send_probes()
        if self.calls and (self.queues or self._overdue_timer is None):
            self._schedule_check()

    def _send_early(self) -> None:
        """Sends the queued operations without waiting for the main call, or sets a timer for it."""
        in_flight_bytes = sum([call.cost_bytes for call in self.calls])
        if len(self.calls) > EARLY_CALLS or in_flight_bytes > EARLY_BYTES_MAX:
            return
        if self._health.delay_s(self._address):
            return  # the lane waits for the node after all
        due_s = max([call.started_s for call in self.calls]) + self.pace.fastest_s / EARLY_CALLS
        # The first call follows at once. A timer may fire a little early.
        if len(self.calls) > 1 and self._loop.time() + 0.001 < due_s:
            self._early_timer = self._loop.call_at(due_s, self._on_early_timer)
        else:
            self._send(self._dequeue_batch())

    def _on_early_timer(self) -> None:
        self._early_timer = None
        self._schedule_flush()

    def _dequeue_batch(self) -> CallSections:
        """Dequeues the operations for the next RPC, by partition and within the size limits.

        Skips the partitions that may be stuck, because those are sent separately.
        """
        parts: CallSections = []
        bytes_left = self.size.bytes_max
        is_single = self.kind.is_single
        count = self.size.operations_max
        if is_single:
            count = min(count, self._pages_max())
        is_full = self._is_full()
        for queue in list(self.queues.values()):
            if queue.partition in self._suspects or (is_full and not queue.is_small()):
                continue
            while count > 0 and (not parts or queue.min_cost_bytes() < bytes_left):
                section = self._dequeue_section(queue, bytes_left, 1 if is_single else count)
                if section is None:
                    break
                parts.append((queue, section))
                bytes_left -= section.cost_bytes()
                count -= len(section.futures)
                if not is_single or not queue.has_pending:
                    break  # one log entry for each partition and call
        self._full_calls = self._full_calls + 1 if count <= 0 and self.queues else 0
        return parts

    def _is_full(self) -> bool:
        """Returns whether large writes must wait for those in flight."""
        if len(self.calls) < LARGE_WRITES_MAX or not self.kind.is_write:
            return False
        return sum([each.cost_bytes > SMALL_BYTES for each in self.calls]) >= LARGE_WRITES_MAX

    def _pages_max(self) -> int:
        """Returns how many scan pages one RPC may request, so that they fit in half a message."""
        limits = self._routing.limits
        record_bytes_max = limits.value_bytes_max + limits.key_bytes_max
        return max(1, MESSAGE_BYTES_MAX // 2 // max(PAGE_BYTES_MAX, record_bytes_max))

    def page_backlog_s(self) -> float:
        """Returns how long the queued scan pages will take, beyond those of the next call.

        Returns 0 until some calls have shown the pace of this backlog, and while large responses
        arrive slowly, because those extend the timeouts.
        """
        queues, moved_s = (
            self.queues.values(),
            self._loop.time() - 2 * max(SLOW_S, self.pace.usual_s),
        )
        if self._full_calls < _PACE_CALLS or any(
            queue.progress_s > max(0.0, moved_s) for queue in queues
        ):
            return 0.0
        calls = sum([len(queue.section) for queue in queues]) // self._pages_max()
        return calls * self.pace.usual_s / max(1, len(self.calls))

    def _dequeue_section(self, queue: Queue, bytes_left: int, count: int) -> Section | None:
        """Dequeues a partition's next batch: up to `count` operations and `bytes_left` bytes."""
        if queue.failures and self.kind.is_write:
            # Writes in doubt are left to the deadline sweep, since a retry can only help them.
            now_s = self._loop.time() - GRACE_S_MAX
            queue.expire(now_s, GRACE_S_MAX + max(RETRY_MARGIN_S, self.pace.overdue_s))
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
            self.queues[queue.partition] = self.queues.pop(queue.partition)
        elif queue.state is QueueState.ON_LANE:
            self.remove_queue(queue)
        return section

    def _send(self, parts: CallSections) -> BatchRpc | None:
        """Starts one RPC that carries `parts`. Returns None if `parts` is empty."""
        if not parts:
            return None
        now = self._loop.time()
        call = BatchRpc(parts, self.node.replica, now)
        parts[0][0].outbox.hedges.calls += 1
        method = self._method
        if self.calls:
            method = BATCH.reporting(partial(self.events.on_bytes_moved, call))
        latest = max([max(section.deadlines) for _, section in parts])
        self.calls[call] = None
        # Operations that are overdue but still pending were delayed by the program itself.
        left_s = latest - now + CALL_TIMEOUT_MARGIN_S if latest > now else GRACE_S_MAX
        if self._has_idle_timeout and self.kind.is_write and call.cost_bytes > SMALL_BYTES:
            left_s += LARGE_WRITE_S_MAX
        call.ends_s = now + left_s
        try:
            pending = self.connection.call(method, self._build_request(parts), left_s)
            call.response = asyncio.ensure_future(pending, loop=self._loop)
        except Exception as error:  # reported like any failed call
            call.response = self._loop.create_future()
            call.response.set_exception(error)
        call.response.add_done_callback(partial(self._on_call_done, call))
        return call

    def send_hedge(self, first: BatchRpc, parts: CallSections) -> None:
        """Sends `parts` of the call `first` once more, beside it."""
        hedge = self._send([(queue, section.for_hedge()) for queue, section in parts])
        if hedge is not None:
            hedge.first, first.hedges = first, (*first.hedges, hedge)
            self._hedges[hedge] = None
            self._schedule_check()

    def _on_call_done(self, call: BatchRpc, pending: asyncio.Future[kv_pb2.BatchResponse]) -> None:
        if pending.cancelled() and not call.is_dropped:
            return  # the client is closed, or the event loop ends: `close` tells the callers
        try:
            error = (
                CallFailed(Code.DEADLINE_EXCEEDED, "no response while its callers waited")
                if pending.cancelled()
                else pending.exception()
            )
            if error is None:
                response, took_s = pending.result(), self._loop.time() - call.started_s
                is_served = kv_pb2.SECTION_STATUS_OK in response.statuses
                self._health.record_response(self._address, self.pace, took_s, is_served)
                if response.delay_ms or self._health.reports:
                    self._record_delay(response, took_s)
                self.events.on_response(call, response)
            elif call.is_loser:
                for queue, section in call.parts:
                    queue.on_attempt_failed(section, "another attempt was answered first")
            elif call.first is None or self.kind.is_write:  # a read's hedge is not retried
                self.events.on_call_failed(call.parts, error)
        finally:
            self._remove_call(call)

    def _record_delay(self, response: kv_pb2.BatchResponse, took_s: float) -> None:
        delay_ms = response.delay_ms
        if response.is_overloaded:  # the node can only guess how long a request waits to be read
            delay_ms = max(delay_ms, min(int(1000 * took_s), 2 * delay_ms))
        self._health.record_delay(
            self._address, delay_ms, response.is_overloaded, response.is_crowded
        )

    def _build_request(self, parts: CallSections) -> kv_pb2.BatchRequest:
        partitions: list[PartitionId] = []
        bodies: list[bytes] = []
        for queue, section in parts:
            partitions.append(queue.partition)
            bodies.append(section.body())
        request = batch_request(self._routing, self.kind.wire_kind, partitions, bodies)
        if self.annotate is not None:
            self.annotate(request, parts, self.node.address)
        return request

    def _remove_call(self, call: BatchRpc) -> None:
        """Forgets a finished RPC, updates the latency estimate, and schedules the next send."""
        del self.calls[call]
        if self._hedges or call.hedges:
            self._hedges.pop(call, None)
            call.leave_race()
        self.pace.record_end(self._loop.time() - call.started_s)
        if call is self._main:
            self._main = None
        if self._suspects:
            for queue, _ in call.parts:
                if self._suspects.get(queue.partition) in (None, call):
                    self._suspects.pop(queue.partition, None)
        # Flush after the callers just woken have run, to include their next operations.
        if self._after_callers is None:
            self._schedule_flush()
        elif self.queues and not self._flush_scheduled:
            self._flush_scheduled = True
            self._after_callers(self._flush)

    # --- connecting

    async def _connect(self) -> None:
        slow_s = 0.0 if self._health.is_silent(self._address) else self._health.timer_s(SLOW_S)
        timer = self._loop.call_later(slow_s, self.events.on_slow_connection)
        try:
            connected = await self.connection.connected(self._health.timer_s(CONNECT_TIMEOUT_S))
        finally:
            timer.cancel()
            self._connecting = None
        if connected:
            self._flush()
            return
        queues = list(self.queues.values())
        for queue in queues:
            self.remove_queue(queue)
        self.events.on_unreachable(queues)

    # --- slow calls

    def stretched_s(self, usual_s: float, call: BatchRpc) -> float:
        """Returns how long to wait for `call`, if that is `usual_s` at a node without a delay."""
        return self._health.retry_timer_s(usual_s, self._address, call.ends_s - call.started_s)

    def _slow_after_s(self, call: BatchRpc) -> float:
        return self._health.slow_after_s(self._address, call.ends_s - call.started_s)

    def _schedule_check(self) -> None:
        """Sets the timer for the calls in flight, unless the timer fires early enough.

        An overdue call matters only to the operations that wait behind it. Without any, the timer
        does not wake the program before a call is slow.
        """
        now_s, overdue_s = self._loop.time(), self.pace.overdue_s
        oldest = next(iter(self.calls))
        slow_s = self._slow_after_s(oldest)
        again_s = SILENT_SLOW_S if self._health.is_silent(self._address) else overdue_s
        if self._health.reports:
            overdue_s = self.stretched_s(overdue_s, oldest)
        due_s = oldest.started_s + slow_s
        if due_s <= now_s:
            due_s = now_s + again_s
        if self.queues and self._main is not None:
            due_s = min(due_s, self._main.started_s + overdue_s)
        if due_s < self._check_s:
            if self._overdue_timer is not None:
                self._overdue_timer.cancel()
            self._check_s = due_s
            delay_s = max(due_s - now_s, 0.001)
            self._overdue_timer = self._loop.call_later(delay_s, self._check_overdue)

    def _check_overdue(self) -> None:
        """Checks the RPCs in flight for delays.

        If the current RPC is overdue, the next RPC no longer has to wait for it. Slow RPCs are
        reported to `on_slow_call`, or cancelled if no caller waits for them.
        """
        self._overdue_timer, self._check_s = None, inf
        if not self.calls:
            return
        now = self._loop.time()
        main = self._main
        if main is not None and now >= main.started_s + self.stretched_s(self.pace.overdue_s, main):
            self._main = None
            for queue, _ in main.parts:
                self._suspects.setdefault(queue.partition, None)
            self._schedule_flush()
        for call in [
            each for each in self.calls if now - each.started_s >= self._slow_after_s(each)
        ]:
            if call.response is not None and call.is_abandoned():
                call.is_dropped = True
                call.response.cancel()
            else:
                self.events.on_slow_call(call, now - call.started_s)
        self._schedule_check()

    def _send_probes(self) -> None:
        """Sends a separate RPC for each partition that may be stuck.

        A partition that really is stuck then cannot delay the operations of other partitions.
        """
        for partition, queue in list(self.queues.items()):
            if len(self.calls) >= CALLS_MAX - 1 + len(self._hedges):
                return
            if partition not in self._suspects or self._suspects[partition] is not None:
                continue
            if self._is_full() and not queue.is_small():
                continue
            count = 1 if self.kind.is_single else self.size.operations_max
            section = self._dequeue_section(queue, self.size.bytes_max, count)
            if section is not None:
                self._suspects[partition] = self._send([(queue, section)])
